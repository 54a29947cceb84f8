//! `Pairing`: two peers that share a password exchange their public keys.
//!
//! Each side may have several passwords, so one SPAKE2 exchange runs for each combination. A side proves that it has
//! got an exchange's key by sending half of it. docs/internals/bus-access.md has the messages. The caller does the I/O.
//!
//! Invariant: the responder answers last, so it can accept the initiator's key before the initiator uses it.

use super::PublicKey;
use crate::sys::spake2::{self, Spake2};

/// The last byte is the version of the messages.
pub const SIGNATURE: &[u8; 4] = b"RSp1";
/// This bounds the work that a peer can cause, and its guesses on one connection.
pub const MAX_PASSWORDS: usize = 4;
const GREETING_LEN: usize = SIGNATURE.len() + 1 + size_of::<PublicKey>();
const PROOF_LEN: usize = spake2::KEY_LEN / 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The peer has not followed the protocol.
    Unsupported,
    PeerHasNoPassword,
    NoPassword,
    WrongPassword,
}

pub struct Pairing {
    is_initiator: bool,
    own_key: PublicKey,
    peer_key: PublicKey,
    state: State,
}

/// The message that is expected next, with what handling it needs.
enum State {
    /// With this side's passwords.
    Greeting(Vec<Vec<u8>>),
    Messages(Vec<Spake2>),
    /// With the key of each exchange.
    Proofs(Vec<[u8; spake2::KEY_LEN]>),
}

impl Pairing {
    /// Returns the pairing, and the bytes to send first.
    pub fn begin(is_initiator: bool, own_key: PublicKey, passwords: &[Vec<u8>]) -> (Pairing, Vec<u8>) {
        let passwords: Vec<_> = passwords.iter().take(MAX_PASSWORDS).cloned().collect();
        let greeting = [SIGNATURE.as_slice(), &[passwords.len() as u8], &own_key].concat();
        (Pairing { is_initiator, own_key, peer_key: PublicKey::default(), state: State::Greeting(passwords) }, greeting)
    }

    /// Returns the length of the next message.
    pub fn expected_len(&self) -> usize {
        match &self.state {
            State::Greeting(_) => GREETING_LEN,
            State::Messages(exchanges) => exchanges.len() * spake2::MESSAGE_LEN,
            State::Proofs(keys) => keys.len() * PROOF_LEN,
        }
    }

    /// Handles a message of `expected_len` bytes, and adds the answer to `out`, which must be sent even after a failure.
    /// Returns the peer's key once the peer has proved a password.
    pub fn receive(&mut self, message: &[u8], out: &mut Vec<u8>) -> Result<Option<PublicKey>, Failure> {
        self.state = match std::mem::replace(&mut self.state, State::Greeting(Vec::new())) {
            State::Greeting(passwords) => State::Messages(self.begin_exchanges(message, &passwords, out)?),
            State::Messages(exchanges) => {
                let finished = exchanges.into_iter().zip(message.chunks(spake2::MESSAGE_LEN));
                let keys: Option<Vec<_>> = finished.map(|(exchange, message)| exchange.finish(message)).collect();
                let keys = keys.ok_or(Failure::Unsupported)?;
                if self.is_initiator {
                    keys.iter().for_each(|key| out.extend(&key[..PROOF_LEN]));
                }
                State::Proofs(keys)
            }
            State::Proofs(keys) => return self.check_proofs(&keys, message, out).map(Some),
        };
        Ok(None)
    }

    fn begin_exchanges(&mut self, greeting: &[u8], own: &[Vec<u8>], out: &mut Vec<u8>) -> Result<Vec<Spake2>, Failure> {
        let (&count, key) =
            greeting.strip_prefix(SIGNATURE).and_then(<[u8]>::split_first).ok_or(Failure::Unsupported)?;
        self.peer_key = key.try_into().map_err(|_| Failure::Unsupported)?;
        let count = match usize::from(count) {
            _ if own.is_empty() => return Err(Failure::NoPassword),
            0 => return Err(Failure::PeerHasNoPassword),
            count @ ..=MAX_PASSWORDS => count,
            _ => return Err(Failure::Unsupported),
        };
        // The combinations are ordered by the initiator's password, and then by the responder's.
        let begin = |at: usize| {
            let password = &own[if self.is_initiator { at / count } else { at % own.len() }];
            let (exchange, message) = Spake2::begin(self.is_initiator, &self.own_key, &self.peer_key, password)?;
            out.extend(message);
            Some(exchange)
        };
        (0..count * own.len()).map(begin).collect::<Option<_>>().ok_or(Failure::Unsupported)
    }

    fn check_proofs(
        &self,
        keys: &[[u8; spake2::KEY_LEN]],
        proofs: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<PublicKey, Failure> {
        let mut is_proved = false;
        for (key, proof) in keys.iter().zip(proofs.chunks(PROOF_LEN)) {
            let (initiators, responders) = key.split_at(PROOF_LEN);
            let is_right = spake2::is_equal(proof, if self.is_initiator { responders } else { initiators });
            if !self.is_initiator {
                out.extend(if is_right { responders } else { &[0; PROOF_LEN] });
            }
            is_proved |= is_right;
        }
        if is_proved { Ok(self.peer_key) } else { Err(Failure::WrongPassword) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Outcome = Result<Option<PublicKey>, Failure>;

    /// Pairs the keys `[1; 32]` and `[2; 32]`. `edit` sees the initiator's greeting on its way.
    fn pair(passwords: [&str; 2], edit: fn(&mut [u8])) -> [Outcome; 2] {
        let begin = |side: usize| {
            let passwords: Vec<_> = passwords[side].split_whitespace().map(Vec::from).collect();
            Pairing::begin(side == 0, [side as u8 + 1; 32], &passwords)
        };
        let ((initiator, mut greeting), (responder, answer)) = (begin(0), begin(1));
        edit(&mut greeting);
        let (mut sides, mut inputs, mut outcomes) = ([initiator, responder], [answer, greeting], [Ok(None); 2]);
        let can_read = |side: usize, sides: &[Pairing; 2], inputs: &[Vec<u8>; 2], outcomes: &[Outcome; 2]| {
            outcomes[side] == Ok(None) && inputs[side].len() >= sides[side].expected_len()
        };
        while let Some(side) = (0..2).find(|side| can_read(*side, &sides, &inputs, &outcomes)) {
            let message: Vec<u8> = inputs[side].drain(..sides[side].expected_len()).collect();
            outcomes[side] = sides[side].receive(&message, &mut inputs[1 - side]);
        }
        outcomes
    }

    #[test]
    fn pairing_needs_one_common_password() {
        for passwords in [["a", "a"], ["a b c", "d c"], ["b", "d c a b"], ["a b c d e", "d"]] {
            assert_eq!(pair(passwords, |_| ()), [Ok(Some([2; 32])), Ok(Some([1; 32]))], "{passwords:?}");
        }
        for passwords in [["a", "b"], ["a b", "c d e"], ["a b c d e", "e"]] {
            assert_eq!(pair(passwords, |_| ()), [Err(Failure::WrongPassword); 2], "{passwords:?}");
        }
        assert_eq!(pair(["a", ""], |_| ()), [Err(Failure::PeerHasNoPassword), Err(Failure::NoPassword)]);
    }

    #[test]
    fn pairing_fails_if_a_key_is_replaced_on_the_way() {
        assert_eq!(pair(["a", "a"], |greeting| greeting[GREETING_LEN - 1] ^= 1), [Err(Failure::WrongPassword); 2]);
    }

    #[test]
    fn pairing_refuses_too_many_passwords() {
        assert_eq!(pair(["a", "a"], |greeting| greeting[SIGNATURE.len()] = 5)[1], Err(Failure::Unsupported));
    }
}
