//! [`Argv`]: a command that owns its bytes: queued by MULTI, parked by a blocking command, made by the server itself.

use super::Span;
use crate::base::copy;

#[derive(Clone, Debug, Default)]
pub struct Argv {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl Argv {
    pub fn new() -> Argv {
        Argv::default()
    }

    /// For so many arguments, of so many bytes together.
    pub fn with_capacity(count: usize, bytes: usize) -> Argv {
        Argv { bytes: Vec::with_capacity(bytes), spans: Vec::with_capacity(count) }
    }

    pub fn from_args(args: &[&[u8]]) -> Argv {
        let mut argv = Argv::new();
        args.iter().for_each(|a| argv.push(a));
        argv
    }

    /// Forgets the arguments, and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    pub fn push(&mut self, arg: &[u8]) {
        self.spans.push(Span { at: self.bytes.len() as u32, len: arg.len() as u32 });
        copy::append(&mut self.bytes, arg);
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Heap bytes held.
    pub fn memory(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<Span>()
    }
}
