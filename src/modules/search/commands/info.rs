//! The commands that describe indexes: FT.INFO, FT._LIST, FT.TAGVALS and FT.SYNDUMP.
//!
//! Counterpart in C Redis: `info_command.c` of RediSearch.

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use roaring::RoaringBitmap;

use super::SPEC;
use super::stats::{FailureStats, IndexStats};
use crate::configured;
use crate::context::{Context, ContextCommand};
use crate::search::args::shown;
use crate::search::cluster::Portion;
use crate::search::deadline::Deadline;
use crate::search::document::format_number;
use crate::search::index::FieldContents;
use crate::search::schema::{Definition, Field, FieldKind};
use crate::search::text::Language;
use crate::search::{INDEXED_DB, settings};

const READ: Spec = Spec { arity: 2, flags: READONLY, syntax: "index:string", ..SPEC };

pub(super) const COMMANDS: &[ContextCommand] = &[
    Command::new(info, Spec { name: "ft.info", summary: "Returns the definition and statistics of an index.", ..READ }),
    Command::new(synonyms, Spec { name: "ft.syndump", summary: "Returns the synonyms of an index.", ..READ }),
    Command::new(
        list,
        Spec {
            name: "ft._list",
            arity: -1,
            acl: Categories::SEARCH.or(Categories::ADMIN).or(Categories::SLOW),
            summary: "Returns the names of all indexes.",
            syntax: "",
            ..READ
        },
    ),
    Command::new(
        tag_values,
        Spec {
            name: "ft.tagvals",
            arity: 3,
            acl: Categories::SEARCH.or(Categories::SLOW).or(Categories::DANGEROUS),
            complexity: "O(N) for N distinct tags.",
            summary: "Returns the distinct values of a TAG field.",
            syntax: "index:string field",
            ..READ
        },
    ),
];

fn list(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    call.reply.set(context.search.indexes.len());
    context.search.indexes.keys().for_each(|name| call.reply.status_bytes(name));
    Ok(())
}

fn tag_values(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    if let Some((_, Portion { name, foreign })) = context.task::<bool>()? {
        let tags = own_tags(context, call, &name, foreign)?;
        return context.answer(&tags);
    }
    let timeout_ms = configured::integer(context.ks, &settings::TIMEOUT).into();
    let mut tags = match context.spread_index(call.arg(1))? {
        Some(index) => context.ask_about::<_, Vec<Vec<u8>>>(&index, call.args, timeout_ms, || true)?.concat(),
        None => own_tags(context, call, call.arg(1), RoaringBitmap::new())?,
    };
    tags.sort();
    tags.dedup();
    call.reply.set(tags.len());
    tags.iter().for_each(|tag| call.reply.bulk(tag));
    Ok(())
}

/// Returns the tags of this server's documents, other than `foreign`.
fn own_tags(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    name: &[u8],
    foreign: RoaringBitmap,
) -> Result<Vec<Vec<u8>>, CmdError> {
    let (number, _) = context.index(name)?.definition.field(call.arg(2)).ok_or(CmdError::Fixed("No such field"))?;
    let timeout_ms = configured::integer(context.ks, &settings::TIMEOUT).into();
    context.require_indexed(name, call, timeout_ms, |_| Ok(number))?;
    let (index, _) = context.open(name, call.now, &mut { Deadline::NEVER })?;
    let field = &index.definition.fields[number];
    let (FieldKind::Tag { .. }, FieldContents::Terms(dictionary)) = (field.kind, &index.fields()[number].contents)
    else {
        return Err(CmdError::Fixed("Not a tag field"));
    };
    let hidden = index.expired_docs(call.now) | foreign;
    let tags = dictionary.with_prefix(b"").filter(|(_, id)| !dictionary.postings(*id).is_subset(&hidden));
    Ok(tags.map(|(tag, _)| tag.to_vec()).collect())
}

fn synonyms(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let synonyms = &context.index(call.arg(1))?.definition.synonyms;
    call.reply.map(synonyms.len());
    for (word, groups) in synonyms {
        call.reply.bulk(word);
        call.reply.array(groups.len());
        groups.iter().for_each(|group| call.reply.bulk(group));
    }
    Ok(())
}

/// A part of the reply of FT.INFO.
enum Item<'a> {
    Word(&'a [u8]),
    Bulk(&'a [u8]),
    Count(u64),
    Number(f64),
    List(Vec<Item<'a>>),
    Map(Pairs<'a>),
    /// A field of the schema, with its flags.
    Field(Pairs<'a>, Vec<&'static str>),
}

type Pairs<'a> = Vec<(&'static str, Item<'a>)>;

fn word(text: &str) -> Item<'_> {
    Item::Word(text.as_bytes())
}

fn megabytes(bytes: usize) -> Item<'static> {
    Item::Number(bytes as f64 / f64::from(1 << 20))
}

impl Item<'_> {
    fn write(&self, reply: &mut ReplyBuf) {
        let write_pairs = |pairs: &Pairs<'_>, reply: &mut ReplyBuf| {
            for (name, item) in pairs {
                reply.status(name);
                item.write(reply);
            }
        };
        match self {
            Item::Word(bytes) if !bytes.iter().any(|byte| b"\r\n".contains(byte)) => reply.status_bytes(bytes),
            Item::Word(bytes) | Item::Bulk(bytes) => reply.bulk(bytes),
            Item::Count(count) => reply.int(*count as i64),
            Item::Number(number) => reply.double_text(&format_number(*number)),
            Item::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write(reply));
            }
            Item::Map(pairs) => {
                reply.map(pairs.len());
                write_pairs(pairs, reply);
            }
            Item::Field(pairs, flags) => {
                let is_map = reply.proto == Proto::Resp3;
                if is_map {
                    reply.map(pairs.len() + 1)
                } else {
                    reply.array(2 * pairs.len() + flags.len())
                }
                write_pairs(pairs, reply);
                if is_map {
                    reply.status("flags");
                    reply.array(flags.len());
                }
                flags.iter().for_each(|flag| reply.status(flag));
            }
        }
    }
}

/// Returns the statistics of this server's documents, other than `foreign`.
fn own_stats(context: &mut Context<'_>, call: &Call<'_>, name: &[u8], foreign: &RoaringBitmap) -> IndexStats {
    let Some(index) = context.search.indexes.get_mut(name) else { return IndexStats::default() };
    let db = context.ks.db(INDEXED_DB);
    index.expire_fields(db, call.now, &mut Deadline::slice(context.env.clock));
    let stats = IndexStats::of_documents(index, &(foreign & index.docs()), call.now);
    let is_referral = context.env.role.scope().is_some_and(|scope| scope.is_referral);
    if is_referral { stats } else { stats.with_storage(index, db, context.search.is_paused) }
}

fn info(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    if let Some((_, Portion { name, foreign })) = context.task::<bool>()? {
        let stats = own_stats(context, call, &name, &foreign);
        return context.answer(&stats);
    }
    let name = call.arg(1);
    // Clients look for any of the three phrases, and some only at the start or the end.
    let unknown = || CmdError::text(format!("Unknown index name. Index not found: {}: no such index", shown(name)));
    let name = context.find(name)?.ok_or_else(unknown)?.definition.name.clone();
    let stats = match context.spread_index(&name)? {
        Some(index) => {
            context.ask_about(&index, call.args, 0, || true)?.into_iter().fold(IndexStats::default(), IndexStats::add)
        }
        None => own_stats(context, call, &name, &RoaringBitmap::new()),
    };
    let definition = &context.search.indexes.get(&name).ok_or_else(unknown)?.definition;
    let mut pairs = vec![
        ("index_name", Item::Word(&definition.name)),
        ("index_options", Item::List(definition.option_names().into_iter().map(word).collect())),
        ("index_definition", describe_keys(definition)),
        ("attributes", Item::List(definition.fields.iter().map(describe_field).collect())),
    ];
    pairs.extend(statistics(&stats));
    pairs.push(("cursor_stats", describe_cursors(context, &name)));
    if let Some(words) = &definition.stop_words {
        pairs.push(("stopwords_list", Item::List(words.iter().map(|word| Item::Bulk(word)).collect())));
    }
    let mut errors = describe_failures(&stats.failures);
    errors.push(("background indexing status", word(if stats.is_paused { "paused at maxmemory" } else { "OK" })));
    let fields = definition.fields.iter().zip(&stats.field_failures).map(|(field, failures)| {
        let errors = ("Index Errors", Item::Map(describe_failures(failures)));
        Item::Map(vec![("identifier", Item::Word(&field.path)), ("attribute", Item::Word(&field.name)), errors])
    });
    pairs.extend([("Index Errors", Item::Map(errors)), ("field statistics", Item::List(fields.collect()))]);
    Item::Map(pairs).write(call.reply);
    Ok(())
}

/// Describes the cursors that this server holds. All are idle, because no other command is running.
fn describe_cursors(context: &Context<'_>, index: &[u8]) -> Item<'static> {
    let cursors = &context.search.cursors;
    Item::Map(vec![
        ("global_idle", Item::Count(cursors.count_all() as u64)),
        ("global_total", Item::Count(cursors.count_all() as u64)),
        ("index_capacity", Item::Count(configured::integer(context.ks, &settings::INDEX_CURSOR_LIMIT).into())),
        ("index_total", Item::Count(cursors.count(index) as u64)),
    ])
}

fn describe_keys(definition: &Definition) -> Item<'_> {
    let language = (definition.language != Language::default()).then(|| definition.language.name());
    let pairs = [
        ("key_type", Some(word(definition.key_type.name()))),
        ("prefixes", Some(Item::List(definition.prefixes.iter().map(|prefix| Item::Word(prefix)).collect()))),
        ("filter", definition.filter.as_deref().map(Item::Word)),
        ("default_language", language.map(word)),
        ("language_field", definition.language_field.as_deref().map(Item::Word)),
        ("default_score", Some(Item::Number(definition.default_score))),
        ("score_field", definition.score_field.as_deref().map(Item::Word)),
        ("payload_field", definition.payload_field.as_deref().map(Item::Word)),
        ("indexes_all", Some(word(if definition.indexes_all { "true" } else { "false" }))),
    ];
    Item::Map(pairs.into_iter().filter_map(|(name, item)| Some((name, item?))).collect())
}

fn describe_field(field: &Field) -> Item<'_> {
    let mut pairs = vec![
        ("identifier", Item::Word(&field.path)),
        ("attribute", Item::Word(&field.name)),
        ("type", word(field.kind.name())),
    ];
    match &field.kind {
        FieldKind::Text { weight } => pairs.push(("WEIGHT", Item::Number(*weight))),
        FieldKind::Tag { separator, .. } => pairs.push(("SEPARATOR", Item::Word(separator.as_slice()))),
        FieldKind::Vector(spec) => {
            pairs.extend([
                ("algorithm", word(spec.algorithm_name())),
                ("data_type", word(spec.element.name())),
                ("dim", Item::Count(spec.dimension as u64)),
                ("distance_metric", word(spec.metric.name())),
            ]);
            if let Some(hnsw) = spec.hnsw {
                pairs.push(("M", Item::Count(hnsw.links as u64)));
                pairs.push(("ef_construction", Item::Count(hnsw.ef_construction as u64)));
            }
        }
        FieldKind::GeoShape { is_spherical } => {
            pairs.push(("coord_system", word(if *is_spherical { "SPHERICAL" } else { "FLAT" })));
        }
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    Item::Field(pairs, field.option_names().collect())
}

fn describe_failures(failures: &FailureStats) -> Pairs<'_> {
    let (reason, key) = failures.last.as_ref().map_or((&b"N/A"[..], &b"N/A"[..]), |(reason, key)| (reason, key));
    vec![
        ("indexing failures", Item::Count(failures.count)),
        ("last indexing error", Item::Word(reason)),
        ("last indexing error key", Item::Bulk(key)),
    ]
}

fn statistics(stats: &IndexStats) -> Pairs<'static> {
    let IndexStats { terms, records, vector_bytes, document_bytes, total_bytes, .. } = *stats;
    let inverted_bytes = total_bytes.saturating_sub(document_bytes + vector_bytes);
    vec![
        ("num_docs", Item::Count(stats.documents)),
        ("max_doc_id", Item::Count(stats.max_doc_id)),
        ("num_terms", Item::Count(terms as u64)),
        ("num_records", Item::Count(records as u64)),
        ("inverted_sz_mb", megabytes(inverted_bytes)),
        ("vector_index_sz_mb", megabytes(vector_bytes)),
        ("doc_table_size_mb", megabytes(document_bytes)),
        // These structures of RediSearch do not exist here, or are part of the document table.
        ("offset_vectors_sz_mb", megabytes(0)),
        ("sortable_values_size_mb", megabytes(0)),
        ("key_table_size_mb", megabytes(0)),
        ("total_index_memory_sz_mb", megabytes(total_bytes)),
        ("records_per_doc_avg", Item::Number(records as f64 / stats.stored_documents.max(1) as f64)),
        ("bytes_per_record_avg", Item::Number(inverted_bytes as f64 / records.max(1) as f64)),
        ("offsets_per_term_avg", Item::Number(0.0)),
        ("offset_bits_per_record_avg", Item::Number(0.0)),
        ("hash_indexing_failures", Item::Count(stats.failures.count)),
        ("indexing", Item::Count(stats.is_scanning.into())),
        ("percent_indexed", Item::Number(1.0 - stats.unscanned)),
        ("number_of_uses", Item::Count(stats.uses)),
        ("cleaning", Item::Count(0)),
    ]
}
