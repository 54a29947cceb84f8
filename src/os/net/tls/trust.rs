//! Verification of the certificate that a peer presents.
//!
//! AWS-LC builds and checks the chain at each handshake. Host names are not compared, because clients and nodes
//! connect to addresses that certificates rarely contain; Redis does not compare them either.
//!
//! Counterpart in C Redis: none; OpenSSL verifies the peer.

use std::sync::Arc;
use std::{fmt, iter, ptr};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use x509_cert::der::Encode;

use super::{files, rsa_pss};
use crate::sys::x509::{Anchor, Purpose, VerifyError, X509};

/// The maximum number of trusted CA names that the server lists when it requests a client certificate. With more CAs it
/// sends an empty list, which allows any issuer: a longer list would exceed the handshake size that some clients
/// accept.
const MAX_ISSUER_HINTS: usize = 32;

/// The certificates of `tls-ca-cert-file` and `tls-ca-cert-dir`.
#[derive(Debug)]
pub struct TrustStore {
    /// The trust anchors: self-signed certificates, and CAs whose issuer is not in the store.
    anchors: Vec<Anchor>,
    /// The configured CAs that are not trust anchors. They only link a certificate to an anchor, so the constraints of
    /// their issuers apply too.
    intermediates: Vec<X509>,
    issuer_hints: Vec<DistinguishedName>,
}

impl TrustStore {
    pub fn new(trusted: &[CertificateDer<'_>]) -> TrustStore {
        let mut all: Vec<X509> = trusted.iter().filter_map(|der| X509::parse_with_trust_settings(der)).collect();
        all.retain(|one| one.is_ca() || one.names_as_issuer(one));
        let mut issuer_hints: Vec<_> = all.iter().map(|one| DistinguishedName::from(one.subject().to_vec())).collect();
        if issuer_hints.len() > MAX_ISSUER_HINTS {
            issuer_hints.clear();
        }
        // Find issuers by signature, not by name: after a key rollover, an intermediate has the same name as its root.
        let has_issuer = |one: &X509| all.iter().any(|other| !ptr::eq(one, other) && one.is_signed_by(other));
        let is_anchor = |one: &X509| !has_issuer(one) || one.is_signed_by(one);
        let roles: Vec<bool> = all.iter().map(is_anchor).collect();
        let mut store = TrustStore { anchors: Vec::new(), intermediates: Vec::new(), issuer_hints };
        for (certificate, is_anchor) in all.into_iter().zip(roles) {
            match is_anchor {
                true => store.anchors.extend(Anchor::new(certificate)),
                false => store.intermediates.push(certificate),
            }
        }
        store
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_strong = |der: &&CertificateDer<'_>| !rsa_pss::is_signed_with_sha1(der);
        if !is_strong(&leaf) {
            return Err(rejection(VerifyError::Other("the certificate is signed with SHA-1")));
        }
        let leaf = X509::parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let sent: Vec<X509> = sent.iter().filter(is_strong).filter_map(|der| X509::parse(der)).collect();
        let intermediates: Vec<&X509> = self.intermediates.iter().chain(&sent).collect();
        let is_named = |anchor: &&Anchor| {
            iter::once(&leaf).chain(intermediates.iter().copied()).any(|one| one.names_as_issuer(anchor.certificate()))
        };
        let mut reason = VerifyError::UnknownIssuer;
        for anchor in self.anchors.iter().filter(is_named) {
            match anchor.verify(&leaf, &intermediates, purpose, now.as_secs() as i64) {
                Ok(()) => return Ok(()),
                Err(VerifyError::UnknownIssuer) => {}
                Err(specific) => reason = specific,
            }
        }
        Err(rejection(reason))
    }
}

fn rejection(reason: VerifyError) -> Error {
    Error::InvalidCertificate(match reason {
        VerifyError::UnknownIssuer => CertificateError::UnknownIssuer,
        VerifyError::Expired => CertificateError::Expired,
        VerifyError::NotYetValid => CertificateError::NotValidYet,
        VerifyError::WrongPurpose => CertificateError::InvalidPurpose,
        VerifyError::Other(text) => CertificateError::Other(OtherError(Arc::new(Reason(text)))),
    })
}

/// The reason why a peer's certificate was rejected. rustls prints it with `Debug`.
struct Reason(&'static str);

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Reason {}

/// Connects a [`TrustStore`] to rustls, on the client side or the server side.
#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts every certificate (`--insecure`).
    pub store: Option<Arc<TrustStore>>,
    pub client_auth_mandatory: bool,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Verifies a handshake signature. The functions of rustls that take a certificate cannot be used, because they
    /// reject version 1 certificates and RSA-PSS keys.
    fn verify_signature(
        &self,
        is_tls13: bool,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = files::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let info = parsed.tbs_certificate().subject_public_key_info();
        let key = info.subject_public_key.raw_bytes();
        let is_pss = info.algorithm.oid == rsa_pss::OID;
        if is_tls13 && !is_pss {
            let info = info.to_der().map_err(|_| CertificateError::BadEncoding)?;
            return verify_tls13_signature_with_raw_key(message, &info.into(), signed, &self.algorithms);
        }
        let scheme = if is_pss { rsa_pss::to_plain_key_scheme(signed.scheme) } else { Some(signed.scheme) };
        // rustls compares algorithm identifiers without their two-byte SEQUENCE header.
        let key_algorithm = info.algorithm.to_der().map_err(|_| CertificateError::BadEncoding)?;
        let candidates = self.algorithms.mapping.iter().filter(|(known, _)| Some(*known) == scheme);
        let is_valid = candidates
            .flat_map(|(_, algorithms)| algorithms.iter())
            .filter(|algorithm| is_pss || key_algorithm.get(2..) == Some(algorithm.public_key_alg_id().as_ref()))
            .any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok());
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes().into_iter().chain(rsa_pss::schemes()).collect()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(store) = &self.store {
            store.verify(end_entity, intermediates, Purpose::Server, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(false, message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(true, message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.client_auth_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.store.as_ref().map_or(&[], |store| &store.issuer_hints)
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let store = self.store.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        store.verify(end_entity, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(false, message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(true, message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn read(names: &[&str]) -> Vec<CertificateDer<'static>> {
        let file = |name: &&str| format!("{}/../../tests/data/tls/{name}.crt", env!("CARGO_MANIFEST_DIR"));
        names.iter().flat_map(|name| files::certificates(Path::new(&file(name))).unwrap()).collect()
    }

    fn accepts(trusted: &[&str], sent: &[&str]) -> bool {
        let (store, sent) = (TrustStore::new(&read(trusted)), read(sent));
        store.verify(&sent[0], &sent[1..], Purpose::Client, UnixTime::now()).is_ok()
    }

    #[test]
    fn two_cas_with_the_same_name_are_both_tried() {
        // `plain` is an X.509 version 1 certificate, so it has no authority key identifier to select its issuer.
        assert!(accepts(&["other", "ca"], &["plain"]) && accepts(&["ca", "other"], &["plain"]));
        assert!(!accepts(&["other"], &["plain"]));
    }

    #[test]
    fn an_intermediate_may_come_from_the_peer_or_the_store() {
        assert!(accepts(&["root"], &["leaf", "middle"]) && accepts(&["root", "middle"], &["leaf"]));
        assert!(accepts(&["middle"], &["leaf"]), "an intermediate without its root is an anchor");
        assert!(!accepts(&["root"], &["leaf"]) && !accepts(&["leaf"], &["leaf"]));
    }

    #[test]
    fn a_leaf_that_is_a_ca_is_accepted_unless_its_key_usage_forbids_it() {
        assert!(accepts(&["other"], &["signer"]) && !accepts(&["ca"], &["signer"]));
        assert!(!accepts(&["other"], &["signer-for-mail"]) && !accepts(&["root"], &["middle"]));
    }
}
