//! A safe wrapper for SPAKE2, the password-authenticated key exchange of AWS-LC.
//!
//! Each side sends one message. Both get the same key if they have used the same password and names.
//!
//! Counterpart in C Redis: none.
#![allow(unsafe_code)]

use aws_lc_sys as lc;

use super::x509::Owned;

pub(crate) const MESSAGE_LEN: usize = lc::SPAKE2_MAX_MSG_SIZE as usize;
pub(crate) const KEY_LEN: usize = lc::SPAKE2_MAX_KEY_SIZE as usize;

pub(crate) struct Spake2(Owned<lc::SPAKE2_CTX>);

impl Spake2 {
    /// Begins an exchange, and returns the message for the other side.
    pub fn begin(is_initiator: bool, own: &[u8], peer: &[u8], password: &[u8]) -> Option<(Spake2, [u8; MESSAGE_LEN])> {
        let role = if is_initiator { lc::spake2_role_t_spake2_role_alice } else { lc::spake2_role_t_spake2_role_bob };
        // SAFETY: the pointers and lengths describe the two names, which are copied; the result is a new object.
        let context = unsafe {
            Owned::new(
                lc::SPAKE2_CTX_new(role, own.as_ptr(), own.len(), peer.as_ptr(), peer.len()),
                lc::SPAKE2_CTX_free,
            )
        }?;
        let (mut message, mut len) = ([0; MESSAGE_LEN], 0);
        // SAFETY: the context is valid, and the pointers and lengths describe `message` and `password`.
        let status = unsafe {
            let out = message.as_mut_ptr();
            lc::SPAKE2_generate_msg(context.get(), out, &mut len, MESSAGE_LEN, password.as_ptr(), password.len())
        };
        (status == 1 && len == MESSAGE_LEN).then_some((Spake2(context), message))
    }

    /// Returns the key, or `None` if the other side's message is invalid.
    pub fn finish(self, message: &[u8]) -> Option<[u8; KEY_LEN]> {
        let (mut key, mut len) = ([0; KEY_LEN], 0);
        // SAFETY: the context is valid, and the pointers and lengths describe `key` and `message`.
        let status = unsafe {
            lc::SPAKE2_process_msg(self.0.get(), key.as_mut_ptr(), &mut len, KEY_LEN, message.as_ptr(), message.len())
        };
        (status == 1 && len == KEY_LEN).then_some(key)
    }
}

/// Compares two values in a time that does not depend on their contents.
pub(crate) fn is_equal(a: &[u8], b: &[u8]) -> bool {
    // SAFETY: both slices have `a.len()` bytes.
    a.len() == b.len() && unsafe { lc::CRYPTO_memcmp(a.as_ptr().cast(), b.as_ptr().cast(), a.len()) } == 0
}
