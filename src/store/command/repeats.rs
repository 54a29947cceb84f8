//! The reply of SRANDMEMBER, HRANDFIELD, ZRANDMEMBER and VRANDMEMBER with a negative count.
//!
//! Elements may repeat, so the size of the key does not bound the size of the reply.
//!
//! Invariants: a reply that is too large is detected before it takes that much memory, and no smaller reply is refused.
//!
//! Counterpart in C Redis: none. Only `client-output-buffer-limit` stops these commands there.

use redstart_base::resp::ReplyBuf;
use redstart_base::rng::Rng;

use crate::call::{CmdError, CmdResult};

/// The maximum size of the elements of one reply. It admits a million members of 100 bytes.
const MAX_BYTES: usize = 128 << 20;
/// The size of the shortest element, an empty bulk string.
const MIN_ELEMENT_BYTES: usize = b"$0\r\n\r\n".len();
const TOO_LARGE: CmdError = CmdError::Fixed("ERR value is out of range, the reply would be larger than 128 MiB");

/// Calls `draw` `count` times to append a random element to `reply`. Fails if the elements would exceed `MAX_BYTES`.
/// The element must depend only on the generator that `draw` receives.
pub fn reply_with_repeats(
    reply: &mut ReplyBuf,
    count: usize,
    rng: &mut Rng,
    draw: impl Fn(&mut ReplyBuf, &mut Rng),
) -> CmdResult {
    let start = reply.len();
    // A lower output buffer limit closes the connection first, as in Redis.
    let mut is_bounded = reply.limit.saturating_sub(start) <= MAX_BYTES;
    for drawn in 0..count {
        if reply.is_full() {
            break;
        }
        // The average size so far only decides whether to measure, because one large element can distort it.
        let written = reply.len() - start;
        if !is_bounded && written as u128 * count as u128 > MAX_BYTES as u128 * drawn as u128 {
            check_size(reply, written, count - drawn, rng.clone(), &draw)?;
            is_bounded = true;
        }
        draw(reply, rng);
    }
    Ok(())
}

/// Measures the next `remaining` elements one at a time, without keeping them. Fails as soon as they cannot fit into
/// `MAX_BYTES` after the `total` bytes that are already written.
#[cold]
fn check_size(
    reply: &ReplyBuf,
    mut total: usize,
    mut remaining: usize,
    mut rng: Rng,
    draw: &dyn Fn(&mut ReplyBuf, &mut Rng),
) -> CmdResult {
    let mut element = ReplyBuf::new(reply.proto);
    element.doubles = reply.doubles;
    while total.saturating_add(remaining.saturating_mul(MIN_ELEMENT_BYTES)) <= MAX_BYTES {
        if remaining == 0 {
            return Ok(());
        }
        element.truncate(0);
        draw(&mut element, &mut rng);
        total += element.len();
        remaining -= 1;
    }
    Err(TOO_LARGE)
}
