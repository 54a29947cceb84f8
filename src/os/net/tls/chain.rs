//! `Chain`, a completeness check for a local certificate chain.
//!
//! Finds issuers that are missing between a certificate and a CA. The CAs that peers trust are unknown, so an
//! incomplete chain may be intentional. `Chain::missing_issuer` therefore compares it with the previous chain.
//!
//! Counterpart in C Redis: none; OpenSSL uses the file as it is.

use rustls::pki_types::CertificateDer;

use super::files;
use crate::sys::x509::X509;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The number of issuer certificates that the certificate file provides.
    issuers_in_file: usize,
    /// The number of certificates in the file that are not part of the chain.
    unrelated: usize,
    end: ChainEnd,
    /// The certificates of the file, and the configured CAs.
    presented: Vec<CertificateDer<'static>>,
    known: Vec<CertificateDer<'static>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum ChainEnd {
    /// The chain ends in a self-signed certificate.
    #[default]
    SelfSigned,
    /// The chain ends at a configured CA.
    TrustedCa,
    /// The issuer of the last certificate is neither in the file nor a configured CA.
    UnknownIssuer { last: String, issuer: String },
}

impl Chain {
    pub(crate) fn of(presented: &[CertificateDer<'static>], known: &[CertificateDer<'static>]) -> Chain {
        let mut left: Vec<_> =
            presented.iter().filter_map(|der| Some((X509::parse(der)?, files::parse(der).ok()?))).collect();
        if left.is_empty() {
            return Chain::default();
        }
        let issuers: Vec<X509> = known.iter().filter_map(|der| X509::parse(der)).collect();
        let is_known = |fields| known.iter().any(|der| files::parse(der).is_ok_and(|known| known == fields));
        let ((mut last, mut fields), mut issuers_in_file) = (left.remove(0), 0);
        let end = loop {
            if issuers.iter().any(|issuer| last.is_signed_by(issuer)) || is_known(fields.clone()) {
                break ChainEnd::TrustedCa;
            }
            if last.names_as_issuer(&last) {
                break ChainEnd::SelfSigned;
            }
            let Some(next) = left.iter().position(|(issuer, _)| last.is_signed_by(issuer)) else {
                let inner = fields.tbs_certificate();
                break ChainEnd::UnknownIssuer {
                    last: inner.subject().to_string(),
                    issuer: inner.issuer().to_string(),
                };
            };
            (last, fields) = left.remove(next);
            issuers_in_file += 1;
        };
        Chain { issuers_in_file, unrelated: left.len(), end, presented: presented.to_vec(), known: known.to_vec() }
    }

    /// Returns true if the previously loaded chain `before` ended at a configured CA, but would not end at any of the
    /// CAs that are configured now.
    pub fn drops_ca_of(&self, before: &Chain) -> bool {
        before.end == ChainEnd::TrustedCa && Chain::of(&before.presented, &self.known).end != ChainEnd::TrustedCa
    }

    /// Returns a message naming the missing issuer, if the chain is probably incomplete by mistake. `before` is the
    /// previously loaded chain. A mistake is assumed if the file has gained unrelated certificates, if `before` reached
    /// a configured CA, or if `before` had intermediate certificates and this chain has none.
    pub fn missing_issuer(&self, before: Option<&Chain>) -> Option<String> {
        let ChainEnd::UnknownIssuer { last, issuer } = &self.end else { return None };
        let was_more_complete = before.is_some_and(|before| {
            before.end == ChainEnd::TrustedCa || before.issuers_in_file > 0 && self.issuers_in_file == 0
        });
        let has_new_unrelated = self.unrelated > before.map_or(0, |before| before.unrelated);
        (was_more_complete || has_new_unrelated)
            .then(|| format!("the file lacks the certificate of '{issuer}', which has signed '{last}'"))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use super::*;
    use crate::net::tls::files::certificates;

    fn read(names: &[&str]) -> Vec<CertificateDer<'static>> {
        let file = |name: &&str| format!("{}/../../tests/data/tls/{name}.crt", env!("CARGO_MANIFEST_DIR"));
        names.iter().flat_map(|name| certificates(Path::new(&file(name))).unwrap()).collect()
    }

    fn chain(presented: &[&str], known: &[&str]) -> Chain {
        Chain::of(&read(presented), &read(known))
    }

    #[test]
    fn complete_chain_ends_at_a_ca_or_self_signed_certificate() {
        let whole: [(&[&str], &[&str]); 7] = [
            (&["server"], &["ca"]),
            (&["plain"], &["other", "ca"]),
            (&["ca"], &[]),
            (&["leaf", "middle"], &["root"]),
            (&["leaf", "middle", "root"], &[]),
            (&["leaf", "root", "middle"], &[]),
            (&["leaf"], &["middle"]),
        ];
        for (presented, known) in whole {
            let chain = chain(presented, known);
            assert!(!matches!(chain.end, ChainEnd::UnknownIssuer { .. }), "{presented:?} {known:?}: {chain:?}");
        }
        // `other` has the same subject name as `ca`, but did not sign `server`.
        assert_matches!(chain(&["server"], &["other"]).end, ChainEnd::UnknownIssuer { .. });
    }

    #[test]
    fn missing_issuer_is_detected_from_previous_chain_or_unrelated_certs() {
        let alone = chain(&["leaf"], &["root"]);
        assert_eq!(alone.missing_issuer(None), None, "clients may trust the issuer");
        assert_eq!(alone.missing_issuer(Some(&alone)), None, "the previous chain was the same");
        assert_eq!(chain(&["leaf", "middle"], &[]).missing_issuer(Some(&chain(&["leaf", "middle"], &[]))), None);
        let missing = "the file lacks the certificate of 'CN=middle.localhost', which has signed 'CN=leaf.localhost'";
        for before in [chain(&["leaf", "middle"], &[]), chain(&["server"], &["ca"])] {
            assert_eq!(alone.missing_issuer(Some(&before)).as_deref(), Some(missing), "{before:?}");
        }
        let other = chain(&["leaf", "root"], &["ca"]);
        assert_eq!(
            other.missing_issuer(None).as_deref(),
            Some(missing),
            "an unrelated certificate replaces the issuer"
        );
        assert_eq!(other.missing_issuer(Some(&other)), None, "the previous chain was the same");
    }
}
