//! Safe wrappers for the X.509 verifier and the PEM key reader of AWS-LC.
//!
//! AWS-LC is already linked for the ciphers of rustls. Its verifier descends from OpenSSL's, so it accepts and rejects
//! the same chains as Redis. Every function that can fail clears the library's per-thread error queue.
//!
//! Counterpart in C Redis: none; libssl calls `X509_verify_cert` during the handshake.
#![allow(unsafe_code)]

use std::ffi::{CStr, CString, c_int};
use std::ptr::{self, NonNull};

use aws_lc_sys as lc;

/// A pointer to an AWS-LC object, with the function that releases it.
#[derive(Debug)]
pub(super) struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// Takes ownership of `object`. Returns `None` if it is null, which is how AWS-LC reports a failure.
    ///
    /// # Safety
    /// `object` must be null or an owned reference that `free` releases.
    pub(super) unsafe fn new(object: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Owned<T>> {
        clear_errors();
        NonNull::new(object).map(|object| Owned(object, free))
    }

    pub(super) fn get(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: `new` requires an owned reference, and this is the only place that releases it.
        unsafe { (self.1)(self.get()) }
    }
}

fn clear_errors() {
    // SAFETY: the function has no preconditions.
    unsafe { lc::ERR_clear_error() }
}

/// A parsed certificate.
#[derive(Debug)]
pub struct X509(Owned<lc::X509>);

// SAFETY: a certificate is not modified after parsing, apart from a cache that AWS-LC protects with a lock.
unsafe impl Send for X509 {}
// SAFETY: as for `Send`.
unsafe impl Sync for X509 {}

impl X509 {
    /// Parses a certificate that a peer sent.
    pub fn parse(der: &[u8]) -> Option<X509> {
        // SAFETY: the pointer and the length describe `der`; the result is a new object.
        unsafe { Owned::new(lc::d2i_X509(ptr::null_mut(), &mut der.as_ptr(), der.len() as _), lc::X509_free) }
            .map(X509::with_openssl_leniency)
    }

    /// Parses a certificate from a CA file, with the trust settings that follow a `TRUSTED CERTIFICATE`.
    pub(crate) fn parse_with_trust_settings(der: &[u8]) -> Option<X509> {
        // SAFETY: the pointer and the length describe `der`; the result is a new object.
        unsafe { Owned::new(lc::d2i_X509_AUX(ptr::null_mut(), &mut der.as_ptr(), der.len() as _), lc::X509_free) }
            .map(X509::with_openssl_leniency)
    }

    /// Makes AWS-LC ignore two certificate extensions that it rejects but OpenSSL accepts: a path length on a
    /// certificate that is not a CA, and critical CRL distribution points. Signatures are still verified over the
    /// original encoding.
    fn with_openssl_leniency(certificate: Owned<lc::X509>) -> X509 {
        let x509 = certificate.get();
        // SAFETY: the certificate is valid and not shared yet. Each index comes from a successful lookup, and the
        // decoded and the removed extension are owned by the caller.
        unsafe {
            let decoded = lc::X509_get_ext_d2i(x509, lc::NID_basic_constraints, ptr::null_mut(), ptr::null_mut());
            let constraints = Owned::new(decoded.cast(), lc::BASIC_CONSTRAINTS_free);
            if constraints.is_some_and(|constraints| constraints.0.as_ref().ca == 0) {
                let index = lc::X509_get_ext_by_NID(x509, lc::NID_basic_constraints, -1);
                lc::X509_EXTENSION_free(lc::X509_delete_ext(x509, index));
            }
            let index = lc::X509_get_ext_by_NID(x509, lc::NID_crl_distribution_points, -1);
            if index >= 0 {
                lc::X509_EXTENSION_set_critical(lc::X509_get_ext(x509, index), 0);
            }
        }
        X509(certificate)
    }

    /// Returns the subject name in DER.
    pub(crate) fn subject(&self) -> &[u8] {
        let (mut der, mut len) = (ptr::null(), 0);
        // SAFETY: the name and its encoding belong to the certificate, which outlives the returned slice.
        unsafe {
            match lc::X509_NAME_get0_der(lc::X509_get_subject_name(self.0.get()), &mut der, &mut len) {
                1 => std::slice::from_raw_parts(der, len),
                _ => &[],
            }
        }
    }

    /// Returns true if the issuer name of this certificate is the subject name of `issuer`.
    pub(crate) fn names_as_issuer(&self, issuer: &X509) -> bool {
        // SAFETY: both certificates are valid, and each has an issuer name and a subject name.
        unsafe {
            lc::X509_NAME_cmp(lc::X509_get_issuer_name(self.0.get()), lc::X509_get_subject_name(issuer.0.get())) == 0
        }
    }

    /// Returns true if `issuer` has the right name and its key verifies the signature of this certificate.
    pub(crate) fn is_signed_by(&self, issuer: &X509) -> bool {
        // SAFETY: both certificates are valid; the key belongs to `issuer` and is checked for null.
        let verified = self.names_as_issuer(issuer)
            && unsafe {
                let key = lc::X509_get0_pubkey(issuer.0.get());
                !key.is_null() && lc::X509_verify(self.0.get(), key) == 1
            };
        clear_errors();
        verified
    }

    /// Returns true if this certificate may sign others.
    pub(crate) fn is_ca(&self) -> bool {
        // SAFETY: the certificate is valid.
        unsafe { lc::X509_check_ca(self.0.get()) != 0 }
    }
}

/// The role in which a peer presents its certificate.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Client,
    Server,
}

/// Why a certificate chain was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyError {
    UnknownIssuer,
    Expired,
    NotYetValid,
    WrongPurpose,
    /// Any other reason, with its description.
    Other(&'static str),
}

const OUT_OF_MEMORY: VerifyError = VerifyError::Other("out of memory");

/// A trust anchor: a trusted certificate at which a chain may end. Its own validity period, key usage and constraints
/// are enforced.
#[derive(Debug)]
pub struct Anchor {
    certificate: X509,
    /// A trust store that holds only this certificate. In a shared store, one CA could hide another CA with the same
    /// name.
    store: Owned<lc::X509_STORE>,
}

// SAFETY: the store is not modified after `Anchor::new`, and AWS-LC allows concurrent verifications with one store.
unsafe impl Send for Anchor {}
// SAFETY: as for `Send`.
unsafe impl Sync for Anchor {}

impl Anchor {
    pub fn new(certificate: X509) -> Option<Anchor> {
        // SAFETY: the store is a new object and takes its own reference to the valid certificate.
        unsafe {
            let store = Owned::new(lc::X509_STORE_new(), lc::X509_STORE_free)?;
            if lc::X509_get_extension_flags(certificate.0.get()) & lc::EXFLAG_SS as u32 == 0 {
                lc::X509_STORE_set_flags(store.get(), lc::X509_V_FLAG_PARTIAL_CHAIN as _);
            }
            (lc::X509_STORE_add_cert(store.get(), certificate.0.get()) == 1).then_some(Anchor { certificate, store })
        }
    }

    pub fn certificate(&self) -> &X509 {
        &self.certificate
    }

    /// Verifies that a chain leads from `leaf` through `intermediates` to this anchor at the Unix time `now`.
    pub fn verify(&self, leaf: &X509, intermediates: &[&X509], purpose: Purpose, now: i64) -> Result<(), VerifyError> {
        let (purpose, trust) = match purpose {
            Purpose::Client => (lc::X509_PURPOSE_SSL_CLIENT, lc::X509_TRUST_SSL_CLIENT),
            Purpose::Server => (lc::X509_PURPOSE_SSL_SERVER, lc::X509_TRUST_SSL_SERVER),
        };
        // SAFETY: the stack only borrows its certificates, and `OPENSSL_sk_free` does not release them. The context is
        // declared last, so it is dropped before the stack that it points to.
        unsafe {
            let stack = Owned::new(lc::OPENSSL_sk_new_null(), lc::OPENSSL_sk_free).ok_or(OUT_OF_MEMORY)?;
            let context = Owned::new(lc::X509_STORE_CTX_new(), lc::X509_STORE_CTX_free).ok_or(OUT_OF_MEMORY)?;
            let ready = intermediates.iter().all(|one| lc::OPENSSL_sk_push(stack.get(), one.0.get().cast()) != 0)
                && lc::X509_STORE_CTX_init(context.get(), self.store.get(), leaf.0.get(), stack.get().cast()) == 1
                && lc::X509_STORE_CTX_set_purpose(context.get(), purpose) == 1;
            if !ready {
                return Err(OUT_OF_MEMORY);
            }
            lc::X509_STORE_CTX_set_time_posix(context.get(), 0, now);
            let outcome = match lc::X509_verify_cert(context.get()) {
                1 => check_chain(lc::X509_STORE_CTX_get0_chain(context.get()).cast(), trust),
                _ => Err(verify_error(lc::X509_STORE_CTX_get_error(context.get()))),
            };
            clear_errors();
            outcome
        }
    }
}

/// Rejects what OpenSSL rejects and AWS-LC does not: SHA-1 signatures, short RSA keys, and intermediates whose trust
/// settings exclude the use `trust`.
///
/// # Safety
/// `chain` must be a valid stack of certificates, ordered from the leaf to the anchor.
unsafe fn check_chain(chain: *const lc::OPENSSL_STACK, trust: c_int) -> Result<(), VerifyError> {
    // SAFETY: the indexes are within the stack; null output pointers are allowed; the key is checked for null.
    unsafe {
        let len = lc::OPENSSL_sk_num(chain);
        for index in 0..len {
            let certificate = lc::OPENSSL_sk_value(chain, index).cast();
            if lc::X509_check_trust(certificate, trust, 0) == lc::X509_TRUST_REJECTED {
                return Err(VerifyError::WrongPurpose);
            }
            let key = lc::X509_get0_pubkey(certificate);
            let is_short = |key| match lc::EVP_PKEY_id(key) {
                lc::EVP_PKEY_RSA | lc::EVP_PKEY_RSA_PSS | lc::EVP_PKEY_DSA => lc::EVP_PKEY_bits(key) < 2048,
                _ => false,
            };
            if key.is_null() || is_short(key) {
                return Err(VerifyError::Other("a key in the chain is shorter than 2048 bits"));
            }
            let mut digest = lc::NID_undef;
            lc::X509_get_signature_info(certificate, &mut digest, ptr::null_mut(), ptr::null_mut(), ptr::null_mut());
            // The anchor is trusted because it is configured, so its own signature does not matter.
            if index + 1 < len && matches!(digest, lc::NID_sha1 | lc::NID_md5) {
                return Err(VerifyError::Other("a certificate in the chain is signed with SHA-1 or MD5"));
            }
        }
    }
    Ok(())
}

fn verify_error(code: c_int) -> VerifyError {
    match code {
        lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        | lc::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
        | lc::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
        // An invalid signature is taken to mean that another CA with the same name has signed the certificate.
        | lc::X509_V_ERR_CERT_SIGNATURE_FAILURE => VerifyError::UnknownIssuer,
        lc::X509_V_ERR_CERT_HAS_EXPIRED => VerifyError::Expired,
        lc::X509_V_ERR_CERT_NOT_YET_VALID => VerifyError::NotYetValid,
        lc::X509_V_ERR_INVALID_PURPOSE => VerifyError::WrongPurpose,
        _ => {
            // SAFETY: the function returns a static string for every code.
            let text = unsafe { CStr::from_ptr(lc::X509_verify_cert_error_string(code.into())) };
            VerifyError::Other(text.to_str().unwrap_or("verification failed"))
        }
    }
}

/// Decrypts the first private key in `pem` and returns it as PKCS #8 DER. Returns `None` if the password is wrong or
/// the encryption scheme is unknown; AWS-LC does not distinguish the two reliably.
pub(crate) fn decrypt_private_key(pem: &[u8], password: &str) -> Option<Vec<u8>> {
    let password = CString::new(password).ok()?;
    // The DER form is shorter than its Base64 form, but re-encoding an EC key may add its public point, so leave extra
    // space.
    let mut der = vec![0; pem.len() + 256];
    // SAFETY: `pem`, `password` and `der` outlive the objects that point to them. Without a callback AWS-LC reads the
    // last argument as the password. An all-zero CBB is its documented initial state, and a fixed one owns no memory.
    let len = unsafe {
        let input = Owned::new(lc::BIO_new_mem_buf(pem.as_ptr().cast(), pem.len() as _), lc::BIO_vfree)?;
        let key = lc::PEM_read_bio_PrivateKey(input.get(), ptr::null_mut(), None, password.as_ptr().cast_mut().cast());
        let key = Owned::new(key, lc::EVP_PKEY_free)?;
        let mut output: lc::CBB = std::mem::zeroed();
        let written = lc::CBB_init_fixed(&mut output, der.as_mut_ptr(), der.len()) == 1
            && lc::EVP_marshal_private_key(&mut output, key.get()) == 1;
        written.then(|| lc::CBB_len(&output))
    };
    clear_errors();
    der.truncate(len?);
    Some(der)
}
