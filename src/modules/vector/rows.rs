//! A growable array of rows of equal length, stored in chunks so that growing never copies much.
//!
//! Invariants: every chunk but the last is full, and the last is not empty.
//!
//! Counterpart in C Redis: none.

/// The size of a full chunk. It is a size class of the allocator, so that only a partial row is wasted.
const CHUNK_BYTES: usize = 256 * 1024;

#[derive(Clone, Debug)]
pub struct Rows<T> {
    chunks: Vec<Vec<T>>,
    width: usize,
    rows_per_chunk: u32,
    len: u32,
}

impl<T: Clone + Default> Rows<T> {
    /// Creates an array whose rows have `width` elements, which must not be 0.
    pub fn new(width: usize) -> Rows<T> {
        let rows_per_chunk = (CHUNK_BYTES / (width * size_of::<T>())).max(1) as u32;
        Rows { chunks: Vec::new(), width, rows_per_chunk, len: 0 }
    }

    #[inline]
    pub fn len(&self) -> u32 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn get(&self, row: u32) -> &[T] {
        let start = (row % self.rows_per_chunk) as usize * self.width;
        &self.chunks[(row / self.rows_per_chunk) as usize][start..start + self.width]
    }

    #[inline]
    pub fn get_mut(&mut self, row: u32) -> &mut [T] {
        let start = (row % self.rows_per_chunk) as usize * self.width;
        &mut self.chunks[(row / self.rows_per_chunk) as usize][start..start + self.width]
    }

    /// Appends a row of default elements and returns it.
    pub fn push(&mut self) -> &mut [T] {
        if self.len.is_multiple_of(self.rows_per_chunk) {
            self.chunks.push(Vec::new());
        }
        let full = self.rows_per_chunk as usize * self.width;
        let last = self.chunks.len() - 1;
        let chunk = &mut self.chunks[last];
        let start = chunk.len();
        if chunk.capacity() < start + self.width {
            let capacity = if last == 0 { (2 * start).clamp(self.width, full) } else { full };
            chunk.reserve_exact(capacity - start);
        }
        chunk.resize(start + self.width, T::default());
        self.len += 1;
        &mut chunk[start..]
    }

    /// Removes a row and moves the last row into its place.
    pub fn swap_remove(&mut self, row: u32) {
        self.len -= 1;
        let index = self.chunks.len() - 1;
        let chunk = &mut self.chunks[index];
        let mut last: Vec<T> = chunk.drain(chunk.len() - self.width..).collect();
        if chunk.is_empty() {
            self.chunks.pop();
        } else if index == 0 && chunk.len() <= chunk.capacity() / 4 {
            chunk.shrink_to(2 * chunk.len());
        }
        if row != self.len {
            self.get_mut(row).swap_with_slice(&mut last);
        }
    }

    /// Returns the allocated bytes, without those that the elements own.
    pub fn memory(&self) -> usize {
        let Some(last) = self.chunks.last() else { return 0 };
        let elements = (self.chunks.len() - 1) * self.rows_per_chunk as usize * self.width + last.capacity();
        elements * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}
