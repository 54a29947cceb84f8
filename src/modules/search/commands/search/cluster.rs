//! FT.SEARCH over a cluster. Each master ranks and formats its best results, and the coordinator merges them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::options::Request;
use super::ranking::{Hit, SortValue};
use super::{Results, TRUNCATED};
use crate::base::codec::{Codec, codec};
use crate::call::{Call, CmdResult};
use crate::modules::context::Context;
use crate::modules::search::cluster::{Portion, QueryTask, SpreadIndex};
use crate::modules::search::commands::Profile;
use crate::modules::search::deadline::TIMEOUT;
use crate::modules::shards::render;

/// If a page starts at this offset or later, the masters first send only keys, and then the documents of the page.
const MIN_OFFSET_FOR_KEYS_FIRST: usize = 64;

/// A master's best results, up to the end of the requested page.
#[derive(Debug)]
struct Page {
    total: u64,
    is_truncated: bool,
    hits: Vec<ShardHit>,
}
codec!(struct Page { total, is_truncated, hits });

#[derive(Debug)]
struct ShardHit {
    key: Vec<u8>,
    score: f64,
    value: SortValue<'static>,
    /// The result as the reply shows it.
    formatted: Vec<u8>,
}
codec!(struct ShardHit { key, score, value, formatted });

impl Codec for SortValue<'static> {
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

impl ShardHit {
    fn as_hit(&self) -> Hit<'_> {
        let value = match &self.value {
            SortValue::Bytes(bytes) => SortValue::Bytes(Cow::Borrowed(&bytes[..])),
            other => other.clone(),
        };
        Hit { doc: 0, key: &self.key, score: self.score, value }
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
    let pages: Vec<Page> = context.run_query(&query, call, !needs_keys_first)?;
    let total = pages.iter().map(|page| page.total).sum();
    let warning = pages.iter().any(|page| page.is_truncated).then_some(TRUNCATED);
    let mut hits: Vec<ShardHit> = pages.into_iter().flat_map(|page| page.hits).collect();
    hits.sort_by(|left, right| request.compare(&left.as_hit(), &right.as_hit()));
    let mut hits: Vec<ShardHit> = hits.into_iter().skip(request.offset).take(request.count).collect();

    if needs_keys_first && !hits.is_empty() {
        query.totals.only_keys = Some(hits.iter().map(|hit| hit.key.clone()).collect());
        let pages: Vec<Page> = context.run_query(&query, call, true)?;
        let found = pages.into_iter().flat_map(|page| page.hits);
        let mut by_key: BTreeMap<Vec<u8>, ShardHit> = found.map(|hit| (hit.key.clone(), hit)).collect();
        // A document that has stopped matching since the previous step is left out.
        hits = hits.iter().filter_map(|hit| by_key.remove(&hit.key)).collect();
    }
    profile.end_stage("Network", total);
    request.write_reply(total, &hits, warning, call.reply, |hit, reply| reply.raw(&hit.formatted));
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
    let Some((index, ks, mut deadline)) = context.begin_query(task, call, &mut request.options)? else { return Ok(()) };
    let mut results = Results::find(index, ks, call, &request, &mut deadline)?;
    let (total, is_truncated) = (results.matches.docs.len(), results.matches.is_truncated);
    let mut hits = Vec::new();
    for hit in results.rank(&mut deadline) {
        let formatted =
            if needs_contents { render(call.reply, |reply| results.write_hit(&hit, reply))? } else { Vec::new() };
        let value = match hit.value {
            SortValue::Bytes(bytes) => SortValue::Bytes(Cow::Owned(bytes.into_owned())),
            SortValue::Number(number) => SortValue::Number(number),
            SortValue::Absent => SortValue::Absent,
        };
        hits.push(ShardHit { key: hit.key.to_vec(), score: hit.score, value, formatted });
        if deadline.tick() {
            break;
        }
    }
    if deadline.has_passed() { Err(TIMEOUT) } else { context.answer(&Page { total, is_truncated, hits }) }
}

#[cfg(test)]
crate::base::samples::codec_samples!(search: Page, ShardHit, SortValue);
