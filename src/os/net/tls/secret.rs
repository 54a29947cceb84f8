//! `SecretKeys`: mutual TLS 1.3 between peers that share a secret and have no certificates.
//!
//! Each side derives an Ed25519 key from the secret, presents it as a raw public key (RFC 7250), and accepts only the
//! keys of its own secrets, and those of the peers with which it has paired.
//!
//! Invariants: sessions are never resumed, so every connection proves a current key. The derivation is part of the
//! wire format.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

use super::{Acceptor, Connector};
use crate::net::Stream;

const HKDF_INFO: &[u8] = b"redstart cluster-secret ed25519 v1";
/// The PKCS #8 encoding of an Ed25519 private key, up to its 32-byte seed (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The encoding of an Ed25519 public key, up to the key itself (RFC 8410).
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
/// The error for an unknown key. rustls reports it to the peer as the alert `AccessDenied`.
const UNKNOWN_KEY: Error = Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);

/// An Ed25519 public key.
pub type PublicKey = [u8; 32];

pub struct SecretKeys {
    /// The key that this side presents.
    pub own: PublicKey,
    pub acceptor: Acceptor,
    pub connector: Connector,
    pinned: Arc<PinnedKeys>,
}

impl SecretKeys {
    /// Creates TLS settings that present the key of `own`, and accept the keys of `own` and `other`.
    pub fn derive(own: &str, other: Option<&str>) -> Result<SecretKeys, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let own = Arc::new(derive_key(own)?);
        let mut keys = own.cert.clone();
        if let Some(other) = other {
            keys.extend(derive_key(other)?.cert);
        }
        let algorithms = provider.signature_verification_algorithms;
        let pinned = Arc::new(PinnedKeys { keys, paired: Mutex::default(), algorithms });
        let public = raw_key(&own.cert[0]).expect("the key is an Ed25519 key");

        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(pinned.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own.clone())));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(pinned.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
        client.resumption = Resumption::disabled();

        let name = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
        let connector = Connector { config: Arc::new(client), name, is_optional: false };
        Ok(SecretKeys { own: public, acceptor: Acceptor(Arc::new(server)), connector, pinned })
    }

    /// Returns true if the peer of `stream` has proved that it knows one of the secrets.
    pub fn protects(&self, stream: &Stream) -> bool {
        stream.peer_identity().is_some_and(|key| self.pinned.belongs_to_secret(key))
    }

    /// Replaces the keys that new connections accept in addition to those of the secrets.
    pub fn set_paired(&self, keys: BTreeSet<PublicKey>) {
        *self.pinned.paired() = keys;
    }
}

/// Returns the key that the peer of `stream` has presented.
pub fn peer_key(stream: &Stream) -> Option<PublicKey> {
    raw_key(stream.peer_identity()?)
}

fn raw_key(encoded: &[u8]) -> Option<PublicKey> {
    encoded.strip_prefix(SPKI_PREFIX)?.try_into().ok()
}

/// Returns true if a connection has failed because one side does not accept the secret of the other.
pub fn is_secret_mismatch(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause.is_some_and(|cause| [UNKNOWN_KEY, Error::AlertReceived(AlertDescription::AccessDenied)].contains(cause))
}

/// Derives the key's seed with HKDF-SHA256, without a salt.
fn derive_key(secret: &str) -> Result<CertifiedKey, Error> {
    let suite = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("the suite belongs to TLS 1.3");
    let seed = suite.hkdf_provider.extract_from_secret(None, secret.as_bytes()).expand_block(&[HKDF_INFO]);
    let key = aws_lc_rs::sign::any_eddsa_type(&[PKCS8_PREFIX, seed.as_ref()].concat().into())?;
    let public = key.public_key().expect("an Ed25519 key has a public key").to_vec();
    Ok(CertifiedKey::new(vec![public.into()], key))
}

/// The accepted public keys. rustls passes a raw public key in the place of a certificate.
#[derive(Debug)]
struct PinnedKeys {
    keys: Vec<CertificateDer<'static>>,
    paired: Mutex<BTreeSet<PublicKey>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedKeys {
    fn paired(&self) -> MutexGuard<'_, BTreeSet<PublicKey>> {
        self.paired.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn belongs_to_secret(&self, key: &[u8]) -> bool {
        self.keys.iter().any(|pinned| pinned.as_ref() == key)
    }

    fn check(&self, key: &[u8]) -> Result<(), Error> {
        let is_paired = || raw_key(key).is_some_and(|key| self.paired().contains(&key));
        if self.belongs_to_secret(key) || is_paired() { Ok(()) } else { Err(UNKNOWN_KEY) }
    }
}

/// Defines the methods that both verifier traits have.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signed, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for PinnedKeys {
    signature_methods!();

    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for PinnedKeys {
    signature_methods!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use rustls::{Connection, ServerConnection};

    use super::*;

    fn keys(own: &str, other: Option<&str>) -> SecretKeys {
        SecretKeys::derive(own, other).unwrap()
    }

    fn handshake(client: &SecretKeys, server: &SecretKeys) -> Result<(), Error> {
        let mut sender = Connection::from(client.connector.session().unwrap());
        let mut receiver = Connection::from(ServerConnection::new(server.acceptor.0.clone())?);
        while sender.is_handshaking() || receiver.is_handshaking() {
            let mut records = Vec::new();
            assert!(sender.write_tls(&mut records).unwrap() > 0);
            assert_eq!(receiver.read_tls(&mut records.as_slice()).unwrap(), records.len());
            receiver.process_new_packets()?;
            std::mem::swap(&mut sender, &mut receiver);
        }
        Ok(())
    }

    #[test]
    fn secret_gives_the_key_that_openssl_derives() {
        let key = derive_key("example").unwrap();
        let hex: String = key.cert[0].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "302a300506032b657003210080516894f25437f8c119410a4b063d119374bfe04936eadc2af47e2862e612ad");
    }

    #[test]
    fn secret_of_each_side_must_be_accepted_by_the_other() {
        assert_eq!(handshake(&keys("a", None), &keys("a", None)), Ok(()));
        assert_eq!(handshake(&keys("a", Some("b")), &keys("b", Some("a"))), Ok(()));
        assert_eq!(handshake(&keys("a", None), &keys("b", Some("a"))), Err(UNKNOWN_KEY));
        assert_eq!(handshake(&keys("b", Some("a")), &keys("a", None)), Err(UNKNOWN_KEY));
    }

    #[test]
    fn secret_key_needs_a_matching_signature() {
        let key = Arc::new(CertifiedKey::new(derive_key("a").unwrap().cert, derive_key("b").unwrap().key));
        let (valid, mut invalid) = (keys("a", None), keys("a", None));
        Arc::make_mut(&mut invalid.acceptor.0).cert_resolver =
            Arc::new(AlwaysResolvesServerRawPublicKeys::new(key.clone()));
        Arc::make_mut(&mut invalid.connector.config).client_auth_cert_resolver =
            Arc::new(AlwaysResolvesClientRawPublicKeys::new(key));
        assert_eq!(handshake(&valid, &invalid), Err(CertificateError::BadSignature.into()));
        assert_eq!(handshake(&invalid, &valid), Err(CertificateError::BadSignature.into()));
        assert!(valid.pinned.client_auth_mandatory());
    }
}
