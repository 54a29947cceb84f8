//! The inverted index of a TEXT or TAG field: its terms in byte order, each with the documents that contain it.
//!
//! Most terms occur in very few documents. A short term with up to three documents therefore needs no allocation of its
//! own. Frequencies and positions are not stored here, but in each document's record.
//!
//! Invariants: every term has at least one document. A term keeps its id while it exists.
//!
//! Counterpart in C Redis: `InvertedIndex` and `TagIndex` of RediSearch.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use super::DocId;
use super::bigrams::BigramFilter;
use super::record::{self, Occurrence, Role};
use super::slab::Slab;
use super::sorted::{Abbreviated, Position, SortedList};
use crate::search::chinese::{self, Unigram};

pub(crate) type TermId = u32;

const INLINE_BYTES: usize = 22;
const INLINE_DOCS: usize = 3;
/// Longer lists of documents are stored as bitmaps.
const MAX_LISTED_DOCS: usize = 256;

#[derive(Debug)]
enum TermText {
    Inline(u8, [u8; INLINE_BYTES]),
    Heap(Box<[u8]>),
}

impl TermText {
    fn new(text: &[u8]) -> TermText {
        let mut bytes = [0; INLINE_BYTES];
        let Some(start) = bytes.get_mut(..text.len()) else { return TermText::Heap(text.into()) };
        start.copy_from_slice(text);
        TermText::Inline(text.len() as u8, bytes)
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            TermText::Inline(len, bytes) => &bytes[..usize::from(*len)],
            TermText::Heap(bytes) => bytes,
        }
    }
}

/// The documents that contain a term, in ascending order.
#[derive(Debug)]
pub(crate) enum Postings {
    Inline(u8, [DocId; INLINE_DOCS]),
    #[expect(clippy::box_collection, reason = "the box keeps the enum at 16 bytes")]
    List(Box<Vec<DocId>>),
    Bitmap(Box<RoaringBitmap>),
}

impl Postings {
    /// Returns the smallest representation of `docs`.
    fn from_sorted(docs: &[DocId]) -> Postings {
        match docs.len() {
            len @ ..=INLINE_DOCS => {
                Postings::Inline(len as u8, std::array::from_fn(|i| docs.get(i).copied().unwrap_or(0)))
            }
            len if len <= MAX_LISTED_DOCS => Postings::List(Box::new(docs.to_vec())),
            _ => Postings::Bitmap(Box::new(docs.iter().collect())),
        }
    }

    /// Returns the documents, which are either a list or a bitmap.
    fn parts(&self) -> Result<&[DocId], &RoaringBitmap> {
        match self {
            Postings::Inline(len, docs) => Ok(&docs[..usize::from(*len)]),
            Postings::List(docs) => Ok(docs),
            Postings::Bitmap(docs) => Err(docs),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.parts().map_or_else(|bitmap| bitmap.len() as usize, <[DocId]>::len)
    }

    pub(crate) fn contains(&self, doc: DocId) -> bool {
        self.parts().map_or_else(|bitmap| bitmap.contains(doc), |list| list.binary_search(&doc).is_ok())
    }

    /// Adds the documents to `out`. If `within` is given, adds only those that are in it.
    pub(crate) fn add_to(&self, out: &mut RoaringBitmap, within: Option<&RoaringBitmap>) {
        match (self.parts(), within) {
            (Ok(docs), _) => out.extend(docs.iter().filter(|doc| within.is_none_or(|within| within.contains(**doc)))),
            (Err(docs), Some(within)) => *out |= docs & within,
            (Err(docs), None) => *out |= docs,
        }
    }

    /// Calls `visit` with each document whose id is in `range`.
    pub(crate) fn for_each_in(&self, range: RangeInclusive<DocId>, visit: impl FnMut(DocId)) {
        match self.parts() {
            Ok(docs) => {
                let rest = &docs[docs.partition_point(|doc| doc < range.start())..];
                rest.iter().copied().take_while(|doc| doc <= range.end()).for_each(visit);
            }
            Err(docs) => docs.range(range).for_each(visit),
        }
    }

    /// Returns the number of documents that are also in `docs`.
    pub(crate) fn count_in(&self, docs: &RoaringBitmap) -> u64 {
        let count = |list: &[DocId]| list.iter().filter(|doc| docs.contains(**doc)).count() as u64;
        self.parts().map_or_else(|bitmap| bitmap.intersection_len(docs), count)
    }

    /// Returns true if all documents are in `docs`.
    pub(crate) fn is_subset(&self, docs: &RoaringBitmap) -> bool {
        self.parts().map_or_else(|bitmap| bitmap.is_subset(docs), |list| list.iter().all(|doc| docs.contains(*doc)))
    }

    /// Adds a document. Returns false if it was present.
    fn insert(&mut self, doc: DocId) -> bool {
        let docs = match self {
            // A new document usually has the highest id, which needs no search.
            Postings::Bitmap(docs) => return docs.try_push(doc).is_ok() || docs.insert(doc),
            Postings::Inline(len, docs) => &docs[..usize::from(*len)],
            Postings::List(docs) => &docs[..],
        };
        let found = if docs.last() < Some(&doc) { Err(docs.len()) } else { docs.binary_search(&doc) };
        let Err(at) = found else { return false };
        if !(INLINE_DOCS + 1..MAX_LISTED_DOCS).contains(&docs.len()) {
            *self = Postings::from_sorted(&[&docs[..at], &[doc], &docs[at..]].concat());
        } else if let Postings::List(docs) = self {
            docs.insert(at, doc);
        }
        true
    }

    fn remove(&mut self, doc: DocId) {
        let remaining: Vec<DocId> = match self {
            Postings::Bitmap(docs) => {
                docs.remove(doc);
                // Unlike `len`, `select` stops after the first containers.
                if docs.select(MAX_LISTED_DOCS as u32 / 2).is_some() {
                    return;
                }
                docs.iter().collect()
            }
            Postings::List(docs) => {
                docs.binary_search(&doc).into_iter().for_each(|at| _ = docs.remove(at));
                if docs.len() > INLINE_DOCS.max(docs.capacity() / 4) {
                    return;
                }
                std::mem::take(docs)
            }
            Postings::Inline(len, docs) => docs[..usize::from(*len)].iter().copied().filter(|id| *id != doc).collect(),
        };
        *self = Postings::from_sorted(&remaining);
    }
}

#[derive(Debug)]
struct Term {
    text: TermText,
    postings: Postings,
}

#[derive(Debug, Default)]
pub(crate) struct Dictionary {
    terms: Slab<Term>,
    order: SortedList<Abbreviated>,
    /// The number of pairs of a term and a document.
    pairs: usize,
    /// The documents that have a unigram inside a part of a Chinese text, or in its traditional form.
    unigrams: BTreeMap<Unigram, Postings>,
    /// The number of pairs of a unigram and a document.
    unigram_pairs: usize,
    bigrams: BTreeMap<DocId, BigramFilter>,
    bigram_bytes: usize,
}

impl Dictionary {
    pub(crate) fn len(&self) -> usize {
        self.terms.len()
    }

    pub(crate) fn pairs(&self) -> usize {
        self.pairs
    }

    /// Estimates the heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.len() * (size_of::<Term>() + size_of::<Abbreviated>())
            + self.unigrams.len() * size_of::<(Unigram, Postings)>()
            + (self.pairs - self.len() + self.unigram_pairs) * size_of::<u16>()
            + self.bigram_bytes
    }

    fn search(&self, text: &[u8]) -> (Position, Option<TermId>) {
        self.order.search(text, |id| self.terms[id].text.bytes())
    }

    pub(crate) fn find(&self, text: &[u8]) -> Option<TermId> {
        self.search(text).1
    }

    /// Returns a function like [`Dictionary::find`] for texts in ascending order. It needs no search for a text that is the
    /// next term or sorts before it, so the expansions of a prefix take linear time in all fields.
    pub(crate) fn ascending_finder(&self) -> impl FnMut(&[u8]) -> Option<TermId> {
        let mut rest = None;
        move |text| {
            let terms = rest.get_or_insert_with(|| self.terms_from(text).peekable());
            if terms.peek()?.0 < text {
                *terms = self.terms_from(text).peekable();
            }
            terms.next_if(|(term, _)| *term == text).map(|(_, id)| id)
        }
    }

    /// Asks the CPU to load a term that is about to be changed.
    #[inline]
    pub(super) fn prefetch(&self, term: TermId) {
        self.terms.prefetch(term);
    }

    pub(crate) fn postings(&self, term: TermId) -> &Postings {
        &self.terms[term].postings
    }

    #[inline]
    fn text(&self, term: TermId) -> &[u8] {
        self.terms[term].text.bytes()
    }

    pub(crate) fn unigram_postings(&self, unigram: Unigram) -> Option<&Postings> {
        self.unigrams.get(&unigram)
    }

    /// Returns false if `doc` certainly lacks a sequence of two or more unigrams.
    pub(crate) fn may_contain(&self, doc: DocId, sequence: &[Unigram]) -> bool {
        self.bigrams.get(&doc).is_some_and(|filter| filter.may_contain(sequence))
    }

    /// Iterates over the terms that make up a Chinese text, each after its position and its role. Sorting them gives the
    /// order of the text.
    pub(crate) fn parts(&self, occurrences: &[Occurrence]) -> impl Iterator<Item = (u32, Role, &[u8])> {
        let parts = occurrences.iter().filter(|occurrence| record::role_of(occurrence) != Role::Plain);
        parts.map(|part| (record::position_of(part), record::role_of(part), self.text(record::term_of(part))))
    }

    fn update_bigrams(&mut self, doc: DocId, occurrences: &[Occurrence]) {
        let mut parts: Vec<_> = self.parts(occurrences).collect();
        parts.sort_unstable();
        let unigrams = parts.into_iter().flat_map(|(_, _, text)| chinese::unigrams(text));
        let sequence: Vec<_> = unigrams.map(|(_, unigram)| unigram).collect();
        self.bigram_bytes -= self.bigrams.remove(&doc).map_or(0, |filter| filter.memory());
        if let Some(filter) = BigramFilter::new(&sequence) {
            self.bigram_bytes += filter.memory();
            self.bigrams.insert(doc, filter);
        }
    }

    /// Returns the sorted unigrams under which a document with these occurrences is listed.
    fn unigrams_of(&self, occurrences: &[Occurrence]) -> Vec<Unigram> {
        let mut unigrams = Vec::new();
        for (_, _, text) in self.parts(occurrences) {
            if !chinese::is_plain_unigram(text) {
                unigrams.extend(chinese::unigrams(text).map(|(_, unigram)| unigram));
            }
        }
        unigrams.sort_unstable();
        unigrams.dedup();
        unigrams
    }

    /// Lists `doc` under the unigrams of `new` instead of those of `old`. The terms of both must exist.
    pub(super) fn update_unigrams(&mut self, doc: DocId, old: &[Occurrence], new: &[Occurrence]) {
        if old.iter().chain(new).all(|occurrence| record::role_of(occurrence) == Role::Plain) {
            return;
        }
        self.update_bigrams(doc, new);
        let (old, new) = (self.unigrams_of(old), self.unigrams_of(new));
        for unigram in new.iter().filter(|unigram| old.binary_search(unigram).is_err()) {
            self.unigrams.entry(*unigram).or_insert_with(|| Postings::from_sorted(&[])).insert(doc);
        }
        for unigram in old.iter().filter(|unigram| new.binary_search(unigram).is_err()) {
            let postings = self.unigrams.get_mut(unigram).expect("the unigrams of a record are listed");
            postings.remove(doc);
            if matches!(postings, Postings::Inline(0, _)) {
                self.unigrams.remove(unigram);
            }
        }
        self.unigram_pairs = self.unigram_pairs + new.len() - old.len();
    }

    /// Iterates in byte order over the terms that do not sort before `first`.
    pub(crate) fn terms_from<'a>(&'a self, first: &[u8]) -> impl Iterator<Item = (&'a [u8], TermId)> + use<'a> {
        self.order.iter_from(self.search(first).0).map(|Abbreviated { id, .. }| (self.terms[id].text.bytes(), id))
    }

    /// Iterates in byte order over the terms that start with `prefix`.
    pub(crate) fn with_prefix<'a>(&'a self, prefix: &[u8]) -> impl Iterator<Item = (&'a [u8], TermId)> {
        self.terms_from(prefix).take_while(move |(text, _)| crate::bytes::starts_with(text, prefix))
    }

    /// Records that `doc` contains `text`, which may be known already. Returns the id of the term.
    pub(super) fn add(&mut self, text: &[u8], doc: DocId) -> TermId {
        let (at, found) = self.search(text);
        if let Some(id) = found {
            self.pairs += usize::from(self.terms[id].postings.insert(doc));
            return id;
        }
        let id = self.terms.insert(Term { text: TermText::new(text), postings: Postings::from_sorted(&[doc]) });
        self.order.insert(at, Abbreviated::new(text, id));
        self.pairs += 1;
        id
    }

    /// Removes `doc` from the documents of `term`, which must include it.
    pub(super) fn remove(&mut self, term: TermId, doc: DocId) {
        self.terms[term].postings.remove(doc);
        self.pairs -= 1;
        if matches!(self.terms[term].postings, Postings::Inline(0, _)) {
            self.order.remove(self.search(self.terms[term].text.bytes()).0);
            self.terms.remove(term);
        }
    }
}
