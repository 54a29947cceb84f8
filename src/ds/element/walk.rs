//! The way through a run of elements: to the one of a number, or of a text.
//!
//! *Duty:* get there without decoding anything. Each step waits for the length that the one before has led to, some six
//! cycles of the processor; so steps are spared, or their lengths foreseen, where that can be done. *Does not know:* what
//! stands around the run. *Invariant:* elements are coded as [`encode`](super::encode) does it, from what [`Elem::parse`]
//! gave: one has a text if its bytes are those of the text's coding.

use super::{Elem, Pos, decode, head, skip};
use crate::base::bytes::is_same;

/// Fewer bytes or elements than this are passed step by step: nothing else pays.
const FEW_BYTES: usize = 256;
const FEW_ELEMENTS: usize = 16;

/// The place, from `at` on, of the first among the elements number 0, `step`, 2 `step`, … that has this text.
pub fn find(run: &[u8], mut at: usize, text: &[u8], step: usize) -> Option<usize> {
    let (elem, mut buf) = (Elem::parse(text), [0; 9]);
    let head_len = head(elem, &mut buf);
    let (head, text) = (&buf[..head_len], if let Elem::Str(text) = elem { text } else { &[] });
    let ends = Ends::of(head, text);
    if run.len() >= at + FEW_BYTES {
        at = ends.pass_many(run, at, step)?;
    }
    loop {
        at = match step {
            1 => ends.first(run, at, 1),
            2 => ends.first(run, at, 2),
            _ => ends.first(run, at, step),
        }?;
        if is_same(&run[at + head_len..][..text.len()], text) && (head_len == 1 || run[at..].starts_with(head)) {
            return Some(at);
        }
        at = step_by_step(run, at, step);
    }
}

/// [`find`] for each of several texts: one way through the run serves as many as a word has bits.
pub fn find_each(run: &[u8], from: usize, texts: &[&[u8]], step: usize) -> Vec<Option<Pos>> {
    const TOGETHER: usize = u32::BITS as usize;
    let mut places = vec![None; texts.len()];
    for (texts, places) in texts.chunks(TOGETHER).zip(places.chunks_mut(TOGETHER)) {
        let (mut wanted, mut by_mark, mut missing) = ([Elem::Int(0); TOGETHER], [0u32; 256], 0);
        for (i, text) in texts.iter().enumerate() {
            wanted[i] = Elem::parse(text);
            by_mark[usize::from(mark(wanted[i]))] |= 1 << i;
            missing |= 1 << i;
        }
        let mut at = from;
        while missing != 0
            && let Some((elem, len)) = decode(&run[at..])
        {
            let mut alike = by_mark[usize::from(mark(elem))] & missing;
            while alike != 0 {
                let i = alike.trailing_zeros() as usize;
                if wanted[i] == elem {
                    places[i] = Some(Pos::at(at));
                    missing &= !(1 << i);
                }
                alike &= alike - 1;
            }
            at = step_by_step(run, at + len, step - 1);
        }
    }
    places
}

/// Tells most elements apart, by their length and their end.
#[inline(always)]
fn mark(elem: Elem<'_>) -> u8 {
    let word = match elem {
        Elem::Int(value) => value as u32,
        Elem::Str(text @ [.., a, b]) => u32::from_le_bytes([*a, *b, text.len() as u8, text[0]]),
        Elem::Str(text) => text.first().copied().map_or(0, u32::from),
    };
    (word.wrapping_mul(0x9e37_79b1) >> 24) as u8
}

/// The first and the last two bytes of the element that is looked for. Elements that begin alike mostly end otherwise, as
/// numbers stand at the end: so few are compared whole.
#[derive(Clone, Copy)]
struct Ends {
    head: u8,
    /// Of an element of one byte there are none.
    tail: Option<[u8; 2]>,
    /// How far behind the head these begin.
    distance: usize,
}

impl Ends {
    #[inline(always)]
    fn of(head: &[u8], text: &[u8]) -> Ends {
        let tail = match (head, text) {
            (_, [.., a, b]) | ([.., a], [b]) | ([.., a, b], []) => Some([*a, *b]),
            _ => None,
        };
        Ends { head: head[0], tail, distance: (head.len() + text.len()).saturating_sub(2) }
    }

    /// The first element with these ends.
    #[inline(always)]
    fn first(self, run: &[u8], mut at: usize, step: usize) -> Option<usize> {
        let Some(tail) = self.tail else {
            while *run.get(at)? != self.head {
                at = step_by_step(run, at, step);
            }
            return Some(at);
        };
        let tails = run.get(self.distance..)?;
        while *tails.get(at..at + 2)? != tail || run[at] != self.head {
            at = step_by_step(run, at, step);
        }
        Some(at)
    }

    /// Passes elements with other ends where that takes less than a step for each; `None`: all have others.
    #[inline(never)]
    fn pass_many(self, run: &[u8], mut at: usize, step: usize) -> Option<usize> {
        let Some(tail) = self.tail else { return Some(at) };
        let tails = run.get(self.distance..)?;
        if let Some(stride) = Stride::of(&run[at..], step) {
            while stride.is_at(run, at) {
                if *tails.get(at..at + 2)? == tail {
                    return Some(at);
                }
                at += stride.len;
            }
        }
        Some(at)
    }
}

/// One element or two, of which many like them may follow: ids, digests and times are all of one length. As long as the
/// heads are the same, where the next begins is known before they have been read.
struct Stride {
    heads: [u8; 2],
    /// Where the last of them begins, and where it ends.
    last: usize,
    len: usize,
}

impl Stride {
    /// Of so many elements at the beginning of `run`, if their first bytes tell how long they are.
    #[inline(always)]
    fn of(run: &[u8], elements: usize) -> Option<Stride> {
        let head = |at: usize| run.get(at).copied().filter(|head| !matches!(head, 0xe0..=0xf0));
        let first = head(0).filter(|_| elements <= 2)?;
        let last = if elements == 2 { skip(run) } else { 0 };
        Some(Stride { heads: [first, head(last)?], last, len: last + skip(&run[last..]) })
    }

    #[inline(always)]
    fn is_at(&self, run: &[u8], at: usize) -> bool {
        run.get(at) == Some(&self.heads[0]) && run.get(at + self.last) == Some(&self.heads[1])
    }
}

/// Where the element begins that is `elements` behind the one at `at`; the end of the run if there are not so many.
#[inline]
pub fn after(run: &[u8], at: usize, elements: usize) -> usize {
    if elements < FEW_ELEMENTS { step_by_step(run, at, elements) } else { far_after(run, at, elements) }
}

fn far_after(run: &[u8], mut at: usize, mut elements: usize) -> usize {
    if let Some(stride) = Stride::of(&run[at..], 2) {
        while elements >= 2 && stride.is_at(run, at) {
            (at, elements) = (at + stride.len, elements - 2);
        }
    }
    step_by_step(run, at, elements)
}

#[inline(always)]
fn step_by_step(run: &[u8], mut at: usize, elements: usize) -> usize {
    for _ in 0..elements {
        if at >= run.len() {
            break;
        }
        at += skip(&run[at..]);
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::ds::element::encode;

    /// Of one length for each kind but the last two; some hold what looks like elements.
    fn text(kind: u64, rng: &mut Rng) -> Vec<u8> {
        match kind {
            0 => format!("id:{:03}", rng.below(200)).into_bytes(),
            1 => (100_000 + rng.below(200)).to_string().into_bytes(),
            2 => (0..2).map(|_| [0x82, 0x81, 1, b'a'][rng.index(4)]).collect(),
            3 => rng.below(3).to_string().into_bytes(),
            4 => vec![0x82; rng.index(4)],
            _ => vec![b'a'; 62 + rng.index(6)],
        }
    }

    #[test]
    fn the_short_ways_lead_where_single_steps_do() {
        let mut rng = Rng::new(1);
        for _ in 0..3000 {
            let (kinds, regular) = ([rng.below(6), rng.below(6)], rng.index(120));
            let (mut run, mut places, mut texts) = (Vec::new(), Vec::new(), Vec::new());
            for i in 0..rng.index(120) {
                texts.push(text(if i < regular { kinds[i % 2] } else { rng.below(6) }, &mut rng));
                places.push(run.len());
                encode(&mut run, Elem::parse(&texts[i]));
            }
            places.push(run.len());
            for step in [1, 2, 3, 1, 2, 3] {
                let (from, far, wanted) = (rng.index(places.len()), rng.index(130), text(rng.below(6), &mut rng));
                assert_eq!(after(&run, places[from], far), places[(from + far).min(texts.len())]);
                let expected = (from..texts.len()).step_by(step).find(|i| texts[*i] == wanted);
                assert_eq!(find(&run, places[from], &wanted, step), expected.map(|i| places[i]));
            }
            let several: Vec<_> = (0..rng.index(70)).map(|_| text(rng.below(6), &mut rng)).collect();
            let several: Vec<&[u8]> = several.iter().map(Vec::as_slice).collect();
            let (from, step) = (places[rng.index(places.len())], 1 + rng.index(3));
            let singly: Vec<_> = several.iter().map(|text| find(&run, from, text, step).map(Pos::at)).collect();
            assert_eq!(find_each(&run, from, &several, step), singly);
        }
    }
}
