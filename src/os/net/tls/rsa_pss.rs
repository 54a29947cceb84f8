//! Support for keys of type RSA-PSS (`openssl req -newkey rsa-pss`), which rustls lacks.
//!
//! Such a key makes the same PSS signatures as a plain RSA key. Only its algorithm identifier and the numbers of the
//! TLS signature schemes differ (RFC 8446, section 4.2.3), so this module translates the numbers. rustls
//! passes these schemes on only with TLS 1.3.

use std::sync::Arc;

use pkcs8::ObjectIdentifier;
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// `id-RSASSA-PSS`.
pub(crate) const OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.10");

/// Pairs each `rsa_pss_pss_*` TLS signature scheme with the `rsa_pss_rsae_*` scheme that uses the same hash.
const SCHEMES: [(SignatureScheme, SignatureScheme); 3] = [
    (SignatureScheme::Unknown(0x0809), SignatureScheme::RSA_PSS_SHA256),
    (SignatureScheme::Unknown(0x080a), SignatureScheme::RSA_PSS_SHA384),
    (SignatureScheme::Unknown(0x080b), SignatureScheme::RSA_PSS_SHA512),
];

/// Returns the signature schemes of RSA-PSS keys.
pub(crate) fn schemes() -> impl Iterator<Item = SignatureScheme> {
    SCHEMES.iter().map(|(pss, _)| *pss)
}

/// Maps the signature scheme of an RSA-PSS key to the equivalent scheme of a plain RSA key, which rustls supports.
pub(crate) fn to_plain_key_scheme(scheme: SignatureScheme) -> Option<SignatureScheme> {
    SCHEMES.iter().find(|(pss, _)| *pss == scheme).map(|(_, plain)| *plain)
}

/// Returns true if the certificate has a PSS signature with SHA-1. AWS-LC does not report the hash of such signatures.
pub(crate) fn is_signed_with_sha1(certificate: &[u8]) -> bool {
    /// The tag of `hashAlgorithm` in `RSASSA-PSS-params`. DER omits that field for its default, SHA-1.
    const HASH_ALGORITHM: u8 = 0xa0;
    super::files::parse(certificate).is_ok_and(|certificate| {
        let algorithm = certificate.signature_algorithm();
        let first_tag = algorithm.parameters.as_ref().and_then(|parameters| parameters.value().first());
        algorithm.oid == OID && first_tag != Some(&HASH_ALGORITHM)
    })
}

/// A key that was loaded as plain RSA and signs under the schemes of an RSA-PSS key.
#[derive(Debug)]
pub struct PssKey(pub Arc<dyn SigningKey>);

impl SigningKey for PssKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (scheme, plain) = *SCHEMES.iter().find(|(pss, _)| offered.contains(pss))?;
        Some(Box::new(PssSigner { inner: self.0.choose_scheme(&[plain])?, scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct PssSigner {
    inner: Box<dyn Signer>,
    scheme: SignatureScheme,
}

impl Signer for PssSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.inner.sign(message)
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
