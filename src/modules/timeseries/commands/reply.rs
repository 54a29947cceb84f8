//! Writes samples and labels to a reply.
//!
//! Counterpart in C Redis: `reply.c` of RedisTimeSeries.

use std::io::Write;

use redstart_base::float::DoubleFormat;
use redstart_base::resp::{Proto, ReplyBuf};
use redstart_base::{float, num};

use crate::timeseries::Sample;
use crate::timeseries::query::{Row, Rows};

/// Appends a value. In RESP2 it is a simple string, which has an exponent if the value is below 1 or very large.
fn value(reply: &mut ReplyBuf, value: f64, text: &mut Vec<u8>) {
    text.clear();
    if reply.proto == Proto::Resp3 {
        DoubleFormat::Short.write(text, if value.is_nan() { f64::NAN } else { value });
        return reply.double_text(text);
    }
    match float::as_whole(value) {
        Some(whole) => num::write_i64(text, whole),
        None if value == 0.0 || (1.0..1e17).contains(&value.abs()) => _ = write!(text, "{value}"),
        None => _ = write!(text, "{value:E}"),
    }
    reply.status_bytes(text);
}

fn row(reply: &mut ReplyBuf, (time, values): Row<'_>, text: &mut Vec<u8>) {
    reply.array(1 + values.len());
    reply.int(time as i64);
    values.iter().for_each(|number| value(reply, *number, text));
}

/// Appends a sample, or an empty array.
pub(super) fn sample(reply: &mut ReplyBuf, sample: Option<Sample>) {
    match sample {
        Some(sample) => row(reply, (sample.time, &[sample.value]), &mut Vec::new()),
        None => reply.array(0),
    }
}

/// Appends an array of at most `count` rows.
pub(super) fn rows(reply: &mut ReplyBuf, mut rows: impl Rows, count: u64) {
    let (mark, mut len, mut text) = (reply.defer(), 0, Vec::new());
    while (len as u64) < count
        && !reply.is_full()
        && let Some(next) = rows.next_row()
    {
        row(reply, next, &mut text);
        len += 1;
    }
    reply.close_array(mark, len);
}

/// Starts a collection of named entries: a map in RESP3, and an array of arrays in RESP2.
pub(super) fn entries(reply: &mut ReplyBuf, len: usize) {
    if reply.proto == Proto::Resp3 { reply.map(len) } else { reply.array(len) }
}

/// Starts an entry of such a collection. The caller appends its `fields` fields.
pub(super) fn entry(reply: &mut ReplyBuf, name: &[u8], fields: usize) {
    if reply.proto == Proto::Resp2 {
        reply.array(1 + fields);
    }
    reply.bulk(name);
    if reply.proto == Proto::Resp3 && fields > 1 {
        reply.array(fields);
    }
}

pub(super) fn optional(reply: &mut ReplyBuf, text: Option<&[u8]>) {
    match text {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    }
}

pub(super) fn labels<'a>(reply: &mut ReplyBuf, labels: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone) {
    entries(reply, labels.clone().count());
    for (name, value) in labels {
        entry(reply, name, 1);
        optional(reply, value);
    }
}
