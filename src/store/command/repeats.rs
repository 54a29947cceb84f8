//! The reply of SRANDMEMBER, HRANDFIELD, ZRANDMEMBER and VRANDMEMBER with a negative count.
//!
//! Elements may repeat, so the size of the key does not bound the size of the reply.
//!
//! Invariants: a reply that is too large is detected before it takes that much memory. A few large elements do not
//! cause a smaller reply to be refused.
//!
//! Counterpart in C Redis: none. Only `client-output-buffer-limit` stops these commands there.

use redstart_base::resp::ReplyBuf;
use redstart_base::rng::Rng;

use crate::call::{CmdError, CmdResult};

/// The maximum size of the elements of one reply. It admits a million members of 100 bytes.
const MAX_BYTES: usize = 128 << 20;
/// The size of the shortest element, an empty bulk string.
const MIN_ELEMENT_BYTES: usize = b"$0\r\n\r\n".len();
/// `check_size` predicts the size of the reply from each sample of this many elements.
const SAMPLE_LEN: usize = 1024;
/// A reply is refused once this many consecutive samples predict that it is too large. A reply that fits is very
/// unlikely to fail them all, unless its size is within a fraction of a percent of the limit.
const SAMPLES_TO_REFUSE: usize = 64;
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
/// `MAX_BYTES` after the `total` bytes that are already written. Millions of short elements take too long to measure,
/// so it also fails when the samples agree that they will not fit.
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
    let (mut sample_start, mut large_samples) = (total, 0);
    let end_of_sample = remaining % SAMPLE_LEN;
    while total.saturating_add(remaining.saturating_mul(MIN_ELEMENT_BYTES)) <= MAX_BYTES {
        if remaining == 0 {
            return Ok(());
        }
        element.truncate(0);
        draw(&mut element, &mut rng);
        total += element.len();
        remaining -= 1;
        if remaining % SAMPLE_LEN == end_of_sample {
            let predicted = (total - sample_start).saturating_mul(remaining / SAMPLE_LEN).saturating_add(total);
            large_samples = if predicted > MAX_BYTES { large_samples + 1 } else { 0 };
            if large_samples == SAMPLES_TO_REFUSE {
                break;
            }
            sample_start = total;
        }
    }
    Err(TOO_LARGE)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use redstart_base::resp::Proto;

    use super::*;

    #[test]
    fn many_short_elements_are_refused_after_few_draws() {
        for longest in [1, 2, 20] {
            let draws = Cell::new(0_usize);
            let mut reply = ReplyBuf::new(Proto::Resp2);
            let result = reply_with_repeats(&mut reply, 20_000_000, &mut Rng::new(1), |reply, rng| {
                draws.set(draws.get() + 1);
                reply.bulk(&[b'x'; 20][..=rng.index(longest)]);
            });
            assert!(result.is_err());
            assert!(draws.get() < 100_000, "{} draws of up to {longest} bytes", draws.get());
        }
    }

    /// The reply takes about 40 MB, but each sample with a large element predicts 200 MB.
    #[test]
    fn rare_large_elements_do_not_cause_a_refusal() {
        let large = vec![b'x'; 1_000_000];
        let draw = |reply: &mut ReplyBuf, rng: &mut Rng| {
            reply.bulk(&large[..if rng.index(5000) == 0 { large.len() } else { 1 }]);
        };
        assert!(check_size(&ReplyBuf::new(Proto::Resp2), 0, 200_000, Rng::new(1), &draw).is_ok());
    }
}
