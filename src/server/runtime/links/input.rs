//! The unconsumed input of a link.
//!
//! All links read into one shared buffer. A short remainder is then copied to the link's own allocation, so that a
//! thousand links need only one large buffer. A long remainder keeps the buffer and grows in place, so that a large
//! message is not copied after every read.
//!
//! Invariant: `bytes[start..end]` is the unconsumed input.

/// The minimum buffer space offered to each read.
pub const READ_SIZE: usize = 128 * 1024;
/// Unconsumed input of up to this many bytes is copied out of the read buffer that all links share.
const SHORT: usize = 16 * 1024;

#[derive(Default)]
pub struct Input {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl Input {
    pub fn rest(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    pub fn take(&mut self, count: usize) {
        self.start = self.end.min(self.start + count);
    }

    /// Consumes and returns `count` bytes if they have arrived. A long message is not copied: it takes over the buffer.
    pub fn take_message(&mut self, count: usize) -> Option<Vec<u8>> {
        let end = self.start + count;
        if end > self.end {
            // Growing in steps would leave the freed buffers in the RSS.
            if self.rest().len() >= READ_SIZE {
                self.bytes.reserve_exact((count + READ_SIZE).saturating_sub(self.bytes.len()));
            }
            return None;
        }
        if count <= READ_SIZE {
            return Some(self.bytes[std::mem::replace(&mut self.start, end)..end].to_vec());
        }
        let rest = self.bytes[end..self.end].to_vec();
        let Input { mut bytes, start, .. } = std::mem::replace(self, Input { start: 0, end: rest.len(), bytes: rest });
        bytes.truncate(end);
        bytes.drain(..start);
        Some(bytes)
    }

    /// Records that `count` bytes were read into the space from `read_space`.
    pub fn commit_read(&mut self, count: usize) {
        self.end += count;
    }

    /// Returns buffer space for the next read, located after the unconsumed input. Takes over the shared read buffer
    /// `spare`, unless this link already has a large buffer.
    pub fn read_space(&mut self, spare: &mut Vec<u8>) -> &mut [u8] {
        let rest = self.end - self.start;
        if self.bytes.len() <= SHORT {
            spare.resize(spare.len().max(rest + READ_SIZE), 0);
            spare[..rest].copy_from_slice(self.rest());
            self.bytes = std::mem::take(spare);
        } else {
            self.bytes.copy_within(self.start..self.end, 0);
            self.bytes.resize(self.bytes.len().max(rest + READ_SIZE), 0);
        }
        (self.start, self.end) = (0, rest);
        &mut self.bytes[rest..]
    }

    /// Gives up the large read buffer so that other links can reuse it. Returns `None` if the link keeps it, as when
    /// much input is unconsumed.
    pub fn release_buffer(&mut self) -> Option<Vec<u8>> {
        let rest = self.end - self.start;
        if rest > SHORT || self.bytes.len() <= SHORT {
            return None;
        }
        let own = self.rest().to_vec();
        (self.start, self.end) = (0, rest);
        Some(std::mem::replace(&mut self.bytes, own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_remainder_releases_buffer_and_long_one_keeps_it() {
        let (mut input, mut spare) = (Input::default(), Vec::new());
        let put = |input: &mut Input, spare: &mut Vec<u8>, bytes: &[u8]| {
            input.read_space(spare)[..bytes.len()].copy_from_slice(bytes);
            input.commit_read(bytes.len());
        };
        put(&mut input, &mut spare, b"hello, you");
        assert!(spare.is_empty(), "the link has taken the shared buffer");
        input.take(7);
        spare = input.release_buffer().expect("the buffer comes back");
        assert_eq!((input.rest(), input.bytes.capacity()), (b"you".as_slice(), 3));
        put(&mut input, &mut spare, b" there");
        assert_eq!(input.rest(), b"you there");
        input.take(100);
        assert!(input.rest().is_empty());
        put(&mut input, &mut spare, &[1; 2 * SHORT]);
        assert!(input.release_buffer().is_none());
        put(&mut input, &mut spare, &[2; SHORT]);
        assert_eq!(input.rest(), [vec![1; 2 * SHORT], vec![2; SHORT]].concat());
        input.take(3 * SHORT);
        assert!(input.release_buffer().is_some() && input.bytes.capacity() == 0);
    }
}
