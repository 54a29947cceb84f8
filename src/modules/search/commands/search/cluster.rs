//! FT.SEARCH over a cluster. Each master ranks and formats its best results, and the coordinator merges them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use redstart_base::codec::Codec;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, CmdError, CmdResult};

use super::allowance::Allowance;
use super::options::Request;
use super::ranking::{Hit, SortValue};
use super::{Results, TRUNCATED};
use crate::context::Context;
use crate::search::cluster::{Portion, QueryTask, SpreadIndex};
use crate::search::commands::Profile;
use crate::search::deadline::TIMEOUT;
use crate::shards::{MALFORMED, render};

/// If a page starts at this offset or later, the masters first send only keys, and then the documents of the page.
const MIN_OFFSET_FOR_KEYS_FIRST: usize = 64;
/// From this size on, the buffer of a page grows to its estimated final size, but at most by `MAX_GROWTH` times. A
/// buffer that doubles would leave its freed predecessors in the RSS.
const LARGE_PAGE_BYTES: usize = 1 << 20;
const MAX_GROWTH: usize = 32;

/// A master's best results, up to the end of the requested page. It borrows from the answer, which can be large.
#[derive(Debug)]
struct Page<'a> {
    total: u64,
    is_truncated: bool,
    hits: Vec<ShardHit<'a>>,
}

#[derive(Debug)]
struct ShardHit<'a> {
    key: &'a [u8],
    score: f64,
    value: SortValue<'a>,
    /// The result as the reply shows it.
    formatted: &'a [u8],
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    bytes.len().put(out);
    out.extend_from_slice(bytes);
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::take(input)?;
    input.split_off(..len)
}

impl<'a> Page<'a> {
    /// Returns the start of an encoded page, which `count` hits must follow.
    fn header(total: u64, is_truncated: bool, count: usize) -> Vec<u8> {
        ((total, is_truncated), count).encode()
    }

    fn decode(mut input: &'a [u8]) -> Option<Page<'a>> {
        let ((total, is_truncated), count): (_, usize) = Codec::take(&mut input)?;
        let hits = (0..count).map(|_| ShardHit::take(&mut input)).collect::<Option<_>>()?;
        input.is_empty().then_some(Page { total, is_truncated, hits })
    }

    fn decode_all(answers: &'a [Vec<u8>]) -> Result<Vec<Page<'a>>, CmdError> {
        answers.iter().map(|answer| Page::decode(answer).ok_or(MALFORMED)).collect()
    }
}

impl Codec for SortValue<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            SortValue::Absent => out.push(0),
            SortValue::Number(number) => (1u8, *number).put(out),
            SortValue::Bytes(bytes) => (2u8, bytes.to_vec()).put(out),
        }
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        match u8::take(input)? {
            0 => Some(SortValue::Absent),
            1 => f64::take(input).map(SortValue::Number),
            _ => Vec::take(input).map(|bytes| SortValue::Bytes(Cow::Owned(bytes))),
        }
    }
}

impl<'a> ShardHit<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(self.key, out);
        self.score.put(out);
        self.value.put(out);
        put_bytes(self.formatted, out);
    }

    fn take(input: &mut &'a [u8]) -> Option<ShardHit<'a>> {
        let key = take_bytes(input)?;
        Some(ShardHit { key, score: f64::take(input)?, value: SortValue::take(input)?, formatted: take_bytes(input)? })
    }

    fn as_hit(&self) -> Hit<'_> {
        let value = match &self.value {
            SortValue::Bytes(bytes) => SortValue::Bytes(Cow::Borrowed(&bytes[..])),
            other => other.clone(),
        };
        Hit { doc: 0, key: self.key, score: self.score, value }
    }
}

pub(super) fn coordinate(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    (index, request): (&SpreadIndex, &Request<'_>),
    profile: &mut Profile,
) -> CmdResult {
    let mut query = context.prepare_query(index, call, &request.options, request.needs_scores())?;
    let needs_keys_first = request.offset >= MIN_OFFSET_FOR_KEYS_FIRST && request.has_content;
    let round = context.run_query(&query, call, !needs_keys_first)?;
    let pages = Page::decode_all(context.encoded_answers(round))?;
    let total = pages.iter().map(|page| page.total).sum();
    let warning = pages.iter().any(|page| page.is_truncated).then_some(TRUNCATED);
    let mut hits: Vec<_> = pages.into_iter().flat_map(|page| page.hits).collect();
    hits.sort_by(|left, right| request.compare(&left.as_hit(), &right.as_hit()));
    let mut hits: Vec<_> = hits.into_iter().skip(request.offset).take(request.count).collect();

    if needs_keys_first && !hits.is_empty() {
        let keys: Vec<Vec<u8>> = hits.into_iter().map(|hit| hit.key.to_vec()).collect();
        query.totals.only_keys = Some(keys.clone());
        let round = context.run_query(&query, call, true)?;
        let found = Page::decode_all(context.encoded_answers(round))?.into_iter().flat_map(|page| page.hits);
        let mut by_key: BTreeMap<_, _> = found.map(|hit| (hit.key, hit)).collect();
        // A document that has stopped matching since the previous step is left out.
        hits = keys.iter().filter_map(|key| by_key.remove(&key[..])).collect();
    }
    profile.end_stage("Network", total);
    request.write_reply(total, &hits, warning, call.reply, |hit, reply| {
        reply.raw(hit.formatted);
        Ok(())
    })?;
    profile.end_stage("Loader", hits.len() as u64);
    Ok(())
}

pub(super) fn answer(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    task: (QueryTask, Portion),
    mut request: Request<'_>,
) -> CmdResult {
    let needs_contents = task.0.needs_contents;
    let Some((index, ks, mut deadline)) = context.begin_query(task, call.arg(2), call, &mut request.options)? else {
        return Ok(());
    };
    let mut results = Results::find(index, ks, call.arg(2), &request, call.now, &mut deadline)?;
    let (total, is_truncated) = (results.matches.docs.len(), results.matches.is_truncated);
    let hits = results.rank(&mut deadline);
    let count = hits.len();
    let mut page = Page::header(total, is_truncated, count);
    let allowance = &mut Allowance::new(&request);
    for (written, hit) in hits.into_iter().enumerate() {
        let mut outcome = Ok(());
        let write = |reply: &mut ReplyBuf| outcome = results.write_hit(&hit, allowance, reply);
        let formatted = if needs_contents { render(call.reply, write)? } else { Vec::new() };
        outcome?;
        let average = page.len() / written.max(1);
        if page.len() >= LARGE_PAGE_BYTES && page.capacity() - page.len() < 2 * average {
            let rest = average.saturating_mul(count - written).min(MAX_GROWTH * page.len());
            page.reserve(rest + rest / 16);
        }
        ShardHit { key: hit.key, score: hit.score, value: hit.value, formatted: &formatted }.put(&mut page);
        if deadline.tick() {
            break;
        }
    }
    page.shrink_to_fit();
    if deadline.has_passed() { Err(TIMEOUT) } else { context.answer_encoded(page) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    samples::codec_samples!(search: SortValue);

    #[test]
    fn pages_match_format_samples() {
        samples::check("search.Page", |bytes| {
            let page = Page::decode(bytes)?;
            let mut encoded = Page::header(page.total, page.is_truncated, page.hits.len());
            page.hits.iter().for_each(|hit| hit.put(&mut encoded));
            Some((format!("{page:?}"), encoded))
        });
        samples::check("search.ShardHit", |mut bytes| {
            let (hit, mut encoded) = (ShardHit::take(&mut bytes)?, Vec::new());
            hit.put(&mut encoded);
            Some((format!("{hit:?}"), encoded))
        });
    }
}
