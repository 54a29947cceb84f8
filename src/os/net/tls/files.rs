//! Loading of certificates and private keys.
//!
//! Reads PEM certificate chains, private keys (including encrypted ones), CA bundles and CA directories. Extracts a
//! certificate's validity period and names.
//!
//! Invariants: every error names the file and the problem.
//!
//! Counterpart in C Redis: `createSSLContext`; OpenSSL reads the files itself.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use pkcs8::PrivateKeyInfoRef;
use pkcs8::der::SecretDocument;
use pkcs8::der::asn1::OctetString;
use redstart_base::errors::reason;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::{self, Decode, SliceReader};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::spki::SubjectPublicKeyInfoRef;

use super::rsa_pss::{self, PssKey};
use crate::sys::x509;

/// The certificate and private key files that this side presents to its peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The path of the file with the certificate and any intermediate certificates.
    pub certificate: String,
    pub key: String,
    pub password: String,
}

impl Identity {
    pub fn is_empty(&self) -> bool {
        self.certificate.is_empty() && self.key.is_empty()
    }

    /// Loads the certificate chain and the key. Fails if the key does not match the certificate.
    pub(crate) fn load(&self, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, String> {
        let chain: Vec<_> = certificates(Path::new(&self.certificate))?.iter().map(without_trust_settings).collect();
        let leaf = parse(&chain[0]).map_err(|error| format!("{}: invalid certificate: {error}", self.certificate))?;
        let certified = leaf.tbs_certificate().subject_public_key_info();
        let key = unwrap_rsa_pss(read_key(&self.key, &self.password)?);
        let mut key = provider.key_provider.load_private_key(key).map_err(|_| {
            format!(
                "{}: the key type is not supported. Use RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or \
                 Ed25519. If it is an EC key with explicit parameters, convert it with 'openssl ec -param_enc \
                 named_curve -in OLD -out NEW' and issue its certificate again",
                self.key
            )
        })?;
        let is_certified = |public: &[u8]| {
            SubjectPublicKeyInfoRef::from_der(public)
                .is_ok_and(|public| public.subject_public_key.raw_bytes() == certified.subject_public_key.raw_bytes())
        };
        if key.public_key().is_some_and(|public| !is_certified(&public)) {
            return Err(format!("{} is not the key of {}", self.key, self.certificate));
        }
        if certified.algorithm.oid == rsa_pss::OID {
            key = Arc::new(PssKey(key));
        }
        Ok(Arc::new(CertifiedKey::new(chain, key)))
    }
}

/// Parses a certificate, ignoring trailing trust settings. Like OpenSSL, it accepts serial numbers of any length.
pub(super) fn parse(bytes: &[u8]) -> der::Result<CertificateInner<Raw>> {
    CertificateInner::decode(&mut SliceReader::new(bytes)?)
}

/// Removes the trust settings that follow a `TRUSTED CERTIFICATE`, which must not be sent to a peer.
fn without_trust_settings(bytes: &CertificateDer<'_>) -> CertificateDer<'static> {
    let first = SliceReader::new(bytes).and_then(|mut reader| der::Reader::tlv_bytes(&mut reader));
    first.unwrap_or(bytes).to_vec().into()
}

/// Converts an RSA-PSS key to the plain RSA key inside it, which rustls can load. Other keys are returned unchanged.
fn unwrap_rsa_pss(key: PrivateKeyDer<'static>) -> PrivateKeyDer<'static> {
    match PrivateKeyInfoRef::from_der(key.secret_der()) {
        Ok(info) if info.algorithm.oid == rsa_pss::OID => {
            PrivatePkcs1KeyDer::from(info.private_key.as_bytes().to_vec()).into()
        }
        _ => key,
    }
}

/// Returns the certificates in a PEM file. Fails if there are none.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let name = path.display();
    let text = read_pem(path).map_err(|error| format!("Failed to load certificate: {name}: {}", reason(&error)))?;
    // OpenSSL reads certificates under three PEM labels, but rustls knows only `CERTIFICATE`.
    let text = String::from_utf8_lossy(&text)
        .replace(" TRUSTED CERTIFICATE-----", " CERTIFICATE-----")
        .replace(" X509 CERTIFICATE-----", " CERTIFICATE-----");
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!(
            "Failed to load certificate: {name}: the file contains no PEM certificate. If it is in DER format, convert it \
             with 'openssl x509 -inform DER -in OLD -out NEW'"
        )),
        Err(error) => Err(format!("Failed to load certificate: {name}: {error}")),
    }
}

/// Returns the certificates in the directory `path` whose files have hashed names, as `openssl rehash` creates them.
/// OpenSSL reads such a directory on demand and ignores what it cannot read, so every problem is only a warning.
pub(crate) fn certificates_of_dir(path: &Path, warnings: &mut Vec<String>) -> Vec<CertificateDer<'static>> {
    let (name, mut found) = (path.display(), Vec::new());
    let entries = match fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) => {
            warnings.push(format!("The CA directory {name} is ignored: {}", reason(&error)));
            return found;
        }
    };
    for entry in entries.flatten().filter(|entry| is_hashed(&entry.file_name().to_string_lossy())) {
        match certificates(&entry.path()) {
            Ok(certificates) => found.extend(certificates),
            Err(error) => warnings.push(format!("An entry of the CA directory is ignored. {error}")),
        }
    }
    if found.is_empty() {
        warnings.push(format!(
            "The CA directory {name} has no certificate with a hashed name; run 'openssl rehash {name}'"
        ));
    }
    found
}

/// Returns true for a hashed certificate name: eight hexadecimal digits, a dot and a number, such as `9d66eef0.0`.
fn is_hashed(name: &str) -> bool {
    let Some((hash, number)) = name.split_once('.') else { return false };
    hash.len() == 8
        && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        && !number.is_empty()
        && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// Reads a file and strips any UTF-8 byte order mark.
fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = fs::read(path)?;
    if text.starts_with(b"\xef\xbb\xbf") {
        text.drain(..3);
    }
    Ok(text)
}

fn read_key(path: &str, password: &str) -> Result<PrivateKeyDer<'static>, String> {
    let failed = |text: &str| format!("Failed to load private key: {path}: {text}");
    let text = read_pem(Path::new(path)).map_err(|error| failed(&reason(&error)))?;
    // The text around the PEM block need not be UTF-8, for example the names that `openssl pkcs12` writes.
    let text = String::from_utf8_lossy(&text);
    if !text.contains("Proc-Type: 4,ENCRYPTED") && !text.contains(BEGIN_ENCRYPTED) {
        return PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| failed(&error.to_string()));
    }
    if password.is_empty() {
        return Err(failed("the key is encrypted, and no password is configured for it"));
    }
    // Only the pkcs8 crate supports scrypt, and only AWS-LC supports the schemes older than PBES2.
    let der = decrypt_pbes2(&text, password).or_else(|| x509::decrypt_private_key(text.as_bytes(), password));
    der.map(|der| PrivatePkcs8KeyDer::from(der).into()).ok_or_else(|| {
        failed(
            "the password is wrong, or the encryption scheme is not supported. If the password is right, convert the \
             key with 'openssl pkcs8 -topk8 -v2 aes256 -in OLD -out NEW'",
        )
    })
}

const BEGIN_ENCRYPTED: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
const END_ENCRYPTED: &str = "-----END ENCRYPTED PRIVATE KEY-----";

fn decrypt_pbes2(text: &str, password: &str) -> Option<Vec<u8>> {
    let block = &text[text.find(BEGIN_ENCRYPTED)?..];
    let (_, document) = SecretDocument::from_pem(&block[..block.find(END_ENCRYPTED)? + END_ENCRYPTED.len()]).ok()?;
    let encrypted = pkcs8::EncryptedPrivateKeyInfo::<OctetString>::from_der(document.as_bytes()).ok()?;
    Some(encrypted.decrypt(password).ok()?.as_bytes().to_vec())
}

/// The fields of an X.509 certificate that the server uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The serial number in hexadecimal, as OpenSSL prints it.
    pub serial: String,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
    /// The subject's common name (CN).
    pub common_name: Option<String>,
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
}

impl Certificate {
    pub fn from_der(bytes: &CertificateDer<'_>) -> Result<Certificate, String> {
        let parsed = parse(bytes).map_err(|error| format!("invalid certificate: {error}"))?;
        let inner = parsed.tbs_certificate();
        let names = inner.get_extension::<SubjectAltName>().ok().flatten();
        let names = names.map(|(_, names)| names.0).unwrap_or_default();
        let uris = names.iter().filter_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        });
        Ok(Certificate {
            serial: inner.serial_number().as_bytes().iter().map(|byte| format!("{byte:02X}")).collect(),
            not_before: inner.validity().not_before.to_system_time(),
            not_after: inner.validity().not_after.to_system_time(),
            common_name: inner.subject().common_name().ok().flatten().map(String::from),
            uris: uris.collect(),
        })
    }

    pub fn check_dates(&self) -> Result<(), &'static str> {
        let now = SystemTime::now();
        match () {
            () if now < self.not_before => Err("the certificate is not valid yet"),
            () if now > self.not_after => Err("the certificate has expired"),
            () => Ok(()),
        }
    }

    /// Returns the seconds until the certificate expires, or a negative number if it has expired.
    pub fn expires_in(&self) -> i64 {
        match self.not_after.duration_since(SystemTime::now()) {
            Ok(left) => left.as_secs() as i64,
            Err(gone) => -(gone.duration().as_secs() as i64),
        }
    }
}
