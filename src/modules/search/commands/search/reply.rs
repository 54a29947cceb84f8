//! The reply of FT.SEARCH, in RESP2 and RESP3.
//!
//! Counterpart in C Redis: `aggregate_exec.c` of RediSearch.

use std::borrow::Cow;

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_store::call::{CmdError, CmdResult};
use redstart_store::keyspace::ValueBuf;

use super::allowance::Allowance;
use super::options::Request;
use super::ranking::{Hit, SortValue};
use super::{Results, Source};
use crate::search::document::{Document, FieldPath, format_number};
use crate::search::schema::{FieldOptions, KeyType};

type Fields<'a> = Vec<(Cow<'a, [u8]>, Option<Cow<'a, [u8]>>)>;

/// Formats a distance with 12 significant digits.
fn format_distance(distance: f64) -> Vec<u8> {
    format_number(format!("{distance:.11e}").parse().unwrap_or(distance))
}

impl<'a> Results<'a> {
    fn fields<'b>(
        &'b self,
        hit: &Hit<'_>,
        document: Option<Document<'b>>,
        allowance: &mut Allowance,
    ) -> Result<Fields<'b>, CmdError> {
        let dialect = self.request.options.dialect;
        let value = |source: &Source<'_>| match source {
            Source::Distance(number) => {
                Some(Some(Cow::Owned(format_distance(self.matches.distance(*number, hit.doc)?))))
            }
            Source::Key => Some(Some(Cow::Borrowed(self.index.key(hit.doc)))),
            Source::Document(path, _) => Some(document?.get_in_dialect(path, dialect)?.into_bytes()),
        };
        let (mut fields, mut longest): (Fields<'_>, _) = (Vec::new(), 0);
        for (name, source) in &self.columns {
            let Some(value) = value(source) else { continue };
            // RETURN can repeat a value. The longest value is free, as the whole document is without RETURN.
            let len = value.as_deref().map_or(0, <[u8]>::len);
            allowance.add_returned(name.len() + len.min(longest))?;
            longest = longest.max(len);
            fields.push((Cow::Borrowed(&name[..]), value));
        }
        if let (None, Some(document)) = (&self.request.returned, document) {
            let listed = fields.len();
            for (name, value) in document.contents(&self.index.definition, dialect) {
                if fields[..listed].iter().all(|(known, _)| *known != name) {
                    fields.push((name, Some(value)));
                }
            }
        }
        Ok(fields)
    }

    fn payload(&self, hit: &Hit<'_>) -> Option<Cow<'a, [u8]>> {
        let definition = &self.index.definition;
        self.read_field(hit.key, &FieldPath::new(definition.key_type, definition.payload_source()?))?.into_bytes()
    }

    fn sort_key(&self, hit: &Hit<'_>) -> Option<Cow<'a, [u8]>> {
        // RediSearch reports the number as a string if it has loaded it together with all other fields of a hash.
        let loads_hash = self.index.definition.key_type == KeyType::Hash && self.request.returned.is_none();
        let is_string = matches!(self.sort_source.as_ref()?, Source::Document(_, Some((_, field)))
            if loads_hash && self.request.has_content && !field.has(FieldOptions::SORTABLE));
        Some(Cow::Owned(match &hit.value {
            SortValue::Number(number) => [if is_string { b"$" } else { b"#" }, &format_number(*number)[..]].concat(),
            SortValue::Bytes(bytes) => [b"$", &bytes[..]].concat(),
            SortValue::Absent => return None,
        }))
    }

    /// Writes the parts of one result. In RESP3, each is preceded by its name.
    pub(super) fn write_hit(&self, hit: &Hit<'_>, allowance: &mut Allowance, reply: &mut ReplyBuf) -> CmdResult {
        if reply.is_full() {
            return Ok(());
        }
        let begin = |is_on: bool, name: &str, reply: &mut ReplyBuf| {
            if is_on && reply.proto == Proto::Resp3 {
                reply.status(name);
            }
            is_on
        };
        let write_optional = |value: Option<Cow<'_, [u8]>>, reply: &mut ReplyBuf| match value {
            Some(bytes) => reply.bulk(&bytes),
            None => reply.null(),
        };
        begin(true, "id", reply);
        reply.bulk(hit.key);
        if begin(self.request.with_scores, "score", reply) {
            reply.double_text(&format_number(hit.score));
        }
        if begin(self.request.with_payloads, "payload", reply) {
            write_optional(self.payload(hit), reply);
        }
        if begin(self.request.with_sort_keys, "sortkey", reply) {
            write_optional(self.sort_key(hit), reply);
        }
        if begin(self.request.has_content, "extra_attributes", reply) {
            let mut buf = ValueBuf::new();
            let document = Document::open(self.db, hit.key, self.index.definition.key_type, self.now, &mut buf);
            let fields = self.fields(hit, document, allowance)?;
            let highlighter = self.highlighter.as_ref().zip(document).map(|(it, document)| (it, it.language(document)));
            reply.map(fields.len());
            for (name, value) in fields {
                if reply.is_full() {
                    break;
                }
                let value = match (highlighter, value) {
                    (Some((it, language)), Some(value)) => Some(it.rewrite(&name, value, language, allowance)?),
                    (_, value) => value,
                };
                reply.bulk(&name);
                write_optional(value, reply);
            }
        }
        Ok(())
    }
}

impl Request<'_> {
    pub(super) fn write_reply<H>(
        &self,
        total: u64,
        hits: &[H],
        warning: Option<&str>,
        reply: &mut ReplyBuf,
        mut write_hit: impl FnMut(&H, &mut ReplyBuf) -> CmdResult,
    ) -> CmdResult {
        let Request { has_content, with_scores, with_payloads, with_sort_keys, .. } = *self;
        let parts =
            1 + [has_content, with_scores, with_payloads, with_sort_keys].into_iter().filter(|is_on| *is_on).count();
        if reply.proto == Proto::Resp2 {
            reply.array(1 + hits.len() * parts);
            reply.int(total as i64);
            return hits.iter().try_for_each(|hit| write_hit(hit, reply));
        }
        reply.map(5);
        reply.status("attributes");
        reply.array(0);
        reply.status("format");
        reply.status("STRING");
        reply.status("results");
        reply.array(hits.len());
        for hit in hits {
            reply.map(parts + 1);
            write_hit(hit, reply)?;
            reply.status("values");
            reply.array(0);
        }
        reply.status("total_results");
        reply.int(total as i64);
        reply.status("warning");
        reply.array(warning.iter().len());
        warning.into_iter().for_each(|warning| reply.status(warning));
        Ok(())
    }
}
