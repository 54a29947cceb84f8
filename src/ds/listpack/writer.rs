//! [`Writer`]: many elements in a row, into room that a listpack has made for them.
//!
//! *Duty:* each element with its length behind it. *Does not know:* the header, which is written once afterwards.

use super::{SHORT_COPY, back_width, element_len, fill_with_back, write_back};
use crate::ds::element::{self, Elem, Head};

pub struct Writer<'a> {
    room: &'a mut [u8],
    at: usize,
    count: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(room: &'a mut [u8]) -> Writer<'a> {
        Writer { room, at: 0, count: 0 }
    }

    /// Bytes and elements.
    pub(super) fn written(&self) -> (usize, usize) {
        (self.at, self.count)
    }

    #[inline(always)]
    pub fn push(&mut self, elem: Elem<'_>) {
        let room = &mut self.room[self.at..];
        self.count += 1;
        self.at += match (elem, room.first_chunk_mut::<{ size_of::<Head>() + 1 }>()) {
            (Elem::Int(value @ 0..=127), Some([head, back, ..])) => {
                (*head, *back) = (value as u8, 1);
                2
            }
            (Elem::Int(_), Some([head @ .., _])) => {
                let len = element::head(elem, head);
                room[len] = len as u8;
                len + 1
            }
            _ => {
                fill_with_back(room, elem);
                element_len(elem)
            }
        };
    }

    /// The first of some elements as [`element`] codes them: its bytes are taken as they are. Returns the others.
    #[inline(always)]
    pub fn first_of<'r>(&mut self, run: &'r [u8]) -> &'r [u8] {
        let (len, room) = (element::skip(run), &mut self.room[self.at..]);
        self.count += 1;
        // A copy of a fixed size is two instructions; what it writes too much is overwritten by the next.
        self.at += match (run.first_chunk::<SHORT_COPY>(), room.first_chunk_mut()) {
            (Some(coded), Some(room)) if len < SHORT_COPY => {
                *room = *coded;
                room[len] = len as u8;
                len + 1
            }
            _ => copy_with_back(room, &run[..len]),
        };
        &run[len..]
    }

    /// All of them. Returns how many they were.
    #[inline(always)]
    pub fn run(&mut self, mut run: &[u8]) -> usize {
        let before = self.count;
        while !run.is_empty() {
            run = self.first_of(run);
        }
        self.count - before
    }
}

/// Returns how many bytes it has written. Apart, or the compiler makes one call of both kinds of copies.
#[inline(never)]
fn copy_with_back(room: &mut [u8], coded: &[u8]) -> usize {
    room[..coded.len()].copy_from_slice(coded);
    write_back(&mut room[coded.len()..], coded.len());
    coded.len() + back_width(coded.len())
}
