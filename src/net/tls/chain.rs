//! [`Chain`]: how far the certificates lead that a side shows of itself.
//!
//! *Duty:* find what is missing between a certificate and an authority that others know. *Does not know:* whom others
//! trust, so an end that is open may be as it should: the chain that was in force tells more ([`Chain::lacks`]).
//! *Counterpart in C Redis:* none; OpenSSL takes a file as it is.

use rustls::pki_types::CertificateDer;

use super::files;
use crate::sys::x509::X509;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// Issuers that the file brings.
    issuers_in_file: usize,
    /// Certificates of the file that have signed nothing in it.
    unrelated: usize,
    end: ChainEnd,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum ChainEnd {
    /// Signed by itself: there is nothing behind it.
    #[default]
    SelfSigned,
    /// An authority that is known here.
    TrustedCa,
    /// Nobody here knows who has signed the last one.
    UnknownIssuer { last: String, issuer: String },
}

impl Chain {
    pub fn of(presented: &[CertificateDer<'_>], known: &[CertificateDer<'_>]) -> Chain {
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
        Chain { issuers_in_file, unrelated: left.len(), end }
    }

    /// What is missing, as far as that can be known: the file has other certificates in its place, or the chain `before`
    /// this one led to a known authority, or had somebody between it and its authority.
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
    use std::path::Path;

    use super::*;
    use crate::net::tls::files::certificates;

    fn read(names: &[&str]) -> Vec<CertificateDer<'static>> {
        let file = |name: &&str| format!("{}/tests/data/tls/{name}.crt", env!("CARGO_MANIFEST_DIR"));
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
        // `other` has the name of `ca`, and has signed nothing.
        assert!(matches!(chain(&["server"], &["other"]).end, ChainEnd::UnknownIssuer { .. }));
    }

    #[test]
    fn missing_issuer_is_detected_from_previous_chain_or_unrelated_certs() {
        let alone = chain(&["leaf"], &["root"]);
        assert_eq!(alone.missing_issuer(None), None, "clients may know who has signed it");
        assert_eq!(alone.missing_issuer(Some(&alone)), None, "and so they did before");
        assert_eq!(chain(&["leaf", "middle"], &[]).missing_issuer(Some(&chain(&["leaf", "middle"], &[]))), None);
        let missing = "the file lacks the certificate of 'CN=middle.localhost', which has signed 'CN=leaf.localhost'";
        for before in [chain(&["leaf", "middle"], &[]), chain(&["server"], &["ca"])] {
            assert_eq!(alone.missing_issuer(Some(&before)).as_deref(), Some(missing), "{before:?}");
        }
        let other = chain(&["leaf", "root"], &["ca"]);
        assert_eq!(other.missing_issuer(None).as_deref(), Some(missing), "another in its place");
        assert_eq!(other.missing_issuer(Some(&other)), None, "and so it was before");
    }
}
