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
    brought: usize,
    /// Certificates of the file that have signed nothing in it.
    loose: usize,
    end: End,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum End {
    /// Signed by itself: there is nothing behind it.
    #[default]
    Itself,
    /// An authority that is known here.
    Known,
    /// Nobody here knows who has signed the last one.
    Open { last: String, issuer: String },
}

impl Chain {
    pub fn of(shown: &[CertificateDer<'_>], known: &[CertificateDer<'_>]) -> Chain {
        let mut left: Vec<_> =
            shown.iter().filter_map(|der| Some((X509::parse(der)?, files::parse(der).ok()?))).collect();
        if left.is_empty() {
            return Chain::default();
        }
        let issuers: Vec<X509> = known.iter().filter_map(|der| X509::parse(der)).collect();
        let is_known = |fields| known.iter().any(|der| files::parse(der).is_ok_and(|known| known == fields));
        let ((mut last, mut fields), mut brought) = (left.remove(0), 0);
        let end = loop {
            if issuers.iter().any(|issuer| last.is_signed_by(issuer)) || is_known(fields.clone()) {
                break End::Known;
            }
            if last.names_as_issuer(&last) {
                break End::Itself;
            }
            let Some(next) = left.iter().position(|(issuer, _)| last.is_signed_by(issuer)) else {
                let inner = fields.tbs_certificate();
                break End::Open { last: inner.subject().to_string(), issuer: inner.issuer().to_string() };
            };
            (last, fields) = left.remove(next);
            brought += 1;
        };
        Chain { brought, loose: left.len(), end }
    }

    /// What is missing, as far as that can be known: the file has other certificates in its place, or the chain `before`
    /// this one led to a known authority, or had somebody between it and its authority.
    pub fn lacks(&self, before: Option<&Chain>) -> Option<String> {
        let End::Open { last, issuer } = &self.end else { return None };
        let led_further =
            before.is_some_and(|before| before.end == End::Known || before.brought > 0 && self.brought == 0);
        let has_others_instead = self.loose > before.map_or(0, |before| before.loose);
        (led_further || has_others_instead)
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

    fn chain(shown: &[&str], known: &[&str]) -> Chain {
        Chain::of(&read(shown), &read(known))
    }

    #[test]
    fn a_chain_leads_to_an_authority_or_to_its_own_end() {
        let whole: [(&[&str], &[&str]); 7] = [
            (&["server"], &["ca"]),
            (&["plain"], &["other", "ca"]),
            (&["ca"], &[]),
            (&["leaf", "middle"], &["root"]),
            (&["leaf", "middle", "root"], &[]),
            (&["leaf", "root", "middle"], &[]),
            (&["leaf"], &["middle"]),
        ];
        for (shown, known) in whole {
            let chain = chain(shown, known);
            assert!(!matches!(chain.end, End::Open { .. }), "{shown:?} {known:?}: {chain:?}");
        }
        // `other` has the name of `ca`, and has signed nothing.
        assert!(matches!(chain(&["server"], &["other"]).end, End::Open { .. }));
    }

    #[test]
    fn what_is_missing_is_known_by_what_there_is() {
        let alone = chain(&["leaf"], &["root"]);
        assert_eq!(alone.lacks(None), None, "clients may know who has signed it");
        assert_eq!(alone.lacks(Some(&alone)), None, "and so they did before");
        assert_eq!(chain(&["leaf", "middle"], &[]).lacks(Some(&chain(&["leaf", "middle"], &[]))), None);
        let missing = "the file lacks the certificate of 'CN=middle.localhost', which has signed 'CN=leaf.localhost'";
        for before in [chain(&["leaf", "middle"], &[]), chain(&["server"], &["ca"])] {
            assert_eq!(alone.lacks(Some(&before)).as_deref(), Some(missing), "{before:?}");
        }
        let other = chain(&["leaf", "root"], &["ca"]);
        assert_eq!(other.lacks(None).as_deref(), Some(missing), "another in its place");
        assert_eq!(other.lacks(Some(&other)), None, "and so it was before");
    }
}
