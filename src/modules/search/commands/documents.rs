//! FT.ADD, FT.GET, FT.MGET and FT.DEL, which older clients use in place of the commands for hashes and keys.
//!
//! Invariants: writes are propagated as HSET and DEL, so a replica needs neither these commands nor the index.
//!
//! Counterpart in C Redis: `document_add.c` of RediSearch.

use redstart_base::float;
use redstart_base::resp::Argv;
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::hash::HMSET;
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Keyspace, ValueBuf, event};
use redstart_store::value::{Hash, Typed};

use super::SPEC;
use crate::context::{Context, ContextCommand};
use crate::search::args::{self, ArgCursor, shown, unsupported};
use crate::search::document::{Document, bytes_of};
use crate::search::filter;
use crate::search::schema::{Definition, KeyType};
use crate::search::text::Language;

const READS: KeyFlags = KeyFlags::RO.or(KeyFlags::ACCESS);

const ADD: Spec = Spec {
    name: "ft.add",
    arity: -7,
    flags: WRITE.or(DENYOOM),
    // The condition of IF reads the document.
    keys: &[KeySpec::one(2, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    complexity: "O(N) for N fields.",
    summary: "Writes a hash. Older clients use it instead of HSET.",
    syntax: "index:string key score [REPLACE [PARTIAL] [NOCREATE]] [LANGUAGE language] [PAYLOAD payload] \
             [IF expression] FIELDS field value [field value ...]",
    undo: Undo::RecordedAs(&["HSET"]),
    ..SPEC
};
const GET: Spec = Spec {
    name: "ft.get",
    arity: 3,
    flags: READONLY,
    keys: &[KeySpec::one(2, READS)],
    complexity: "O(N) for N fields.",
    summary: "Returns the fields of a hash. Older clients use it instead of HGETALL.",
    syntax: "index:string key",
    ..SPEC
};
const GET_MANY: Spec = Spec {
    name: "ft.mget",
    arity: -3,
    keys: &[KeySpec::range(2, -1, 1, READS)],
    summary: "Returns the fields of several hashes. Older clients use it instead of HGETALL.",
    syntax: "index:string key [key ...]",
    ..GET
};
const DELETE: Spec = Spec {
    name: "ft.del",
    arity: -3,
    flags: WRITE,
    keys: &[KeySpec::one(2, KeyFlags::RM.or(KeyFlags::DELETE))],
    summary: "Deletes a key. Older clients use it instead of DEL.",
    syntax: "index:string key [DD]",
    undo: Undo::RecordedAs(&["DEL"]),
    ..SPEC
};

pub(super) const COMMANDS: &[ContextCommand] = &[
    Command::new(add, ADD),
    Command::new(get::<false>, GET),
    Command::new(get::<true>, GET_MANY),
    Command::new(delete, DELETE),
];

/// Returns the definition of an index of hashes, with the keyspace.
fn hash_index<'a>(context: &'a mut Context<'_>, name: &[u8]) -> Result<(&'a Definition, &'a mut Keyspace), CmdError> {
    let name = context.index(name)?.definition.name.clone();
    let definition = &context.search.indexes[&name].definition;
    if definition.key_type != KeyType::Hash {
        return Err(CmdError::Fixed("ERR the index is for JSON documents. Use JSON.SET and JSON.GET"));
    }
    Ok((definition, context.ks))
}

#[derive(Default)]
struct AddRequest<'a> {
    replaces: bool,
    keeps_other_fields: bool,
    must_exist: bool,
    condition: Option<&'a [u8]>,
    /// Alternating fields and values. The score, the language and the payload come first, so FIELDS overrides them.
    pairs: Vec<&'a [u8]>,
}

impl<'a> AddRequest<'a> {
    fn parse(definition: &'a Definition, score: &'a [u8], words: &[&'a [u8]]) -> Result<AddRequest<'a>, CmdError> {
        let (mut request, mut args) = (AddRequest::default(), ArgCursor::new(words));
        request.set_score(definition, score)?;
        while !args.accept("FIELDS") {
            let word = args.take().ok_or(CmdError::Fixed("No field list found"))?;
            match &word.to_ascii_uppercase()[..] {
                b"REPLACE" => request.replaces = true,
                b"PARTIAL" => request.keeps_other_fields = true,
                b"NOCREATE" => request.must_exist = true,
                b"IF" => request.condition = Some(args.value("IF")?),
                b"LANGUAGE" => request.set_language(definition, args.value("LANGUAGE")?)?,
                b"PAYLOAD" => request.store("PAYLOAD", definition.payload_source(), args.value("PAYLOAD")?)?,
                b"NOSAVE" => return Err(unsupported("NOSAVE")),
                _ => return Err(CmdError::text(format!("Unknown argument `{}`", shown(word)))),
            }
        }
        let fields: Vec<_> = std::iter::from_fn(|| args.take()).collect();
        if fields.is_empty() || fields.len() % 2 == 1 {
            return Err(CmdError::Fixed("Fields must be specified in FIELD VALUE pairs"));
        }
        request.pairs.extend(fields);
        request.condition.map_or(Ok(()), filter::validate).map_err(CmdError::text)?;
        Ok(request)
    }

    fn set_score(&mut self, definition: &'a Definition, text: &'a [u8]) -> CmdResult {
        let score = float::parse_f64(text).filter(|score| (0.0..=1.0).contains(score));
        let score = score.ok_or(CmdError::Fixed("Score must be between 0 and 1"))?;
        // Clients send 1 if the application gives no score. That must not overwrite a stored score.
        if score == 1.0 || (definition.score_field.is_none() && score == definition.default_score) {
            return Ok(());
        }
        self.store("SCORE", definition.score_field.as_deref(), text)
    }

    fn set_language(&mut self, definition: &'a Definition, name: &'a [u8]) -> CmdResult {
        let language = Language::from_name(name).filter(|language| language.is_supported());
        let language = language.ok_or(CmdError::Fixed("Unsupported language"))?;
        if definition.language_field.is_none() && language == definition.language {
            return Ok(());
        }
        self.store("LANGUAGE", definition.language_field.as_deref(), name)
    }

    /// Puts the value of `option` into the field from which the index reads it.
    fn store(&mut self, option: &str, field: Option<&'a [u8]>, value: &'a [u8]) -> CmdResult {
        let error = || CmdError::text(format!("ERR this {option} needs an index that was created with {option}_FIELD"));
        self.pairs.extend([field.ok_or_else(error)?, value]);
        Ok(())
    }
}

fn add(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let (definition, ks) = hash_index(context, call.arg(1))?;
    let request = AddRequest::parse(definition, call.arg(3), &args::collect(call.args, 4))?;
    let (key, mut buf) = (call.arg(2), ValueBuf::new());
    let old = match ks.inspect_in(call.db(), key, call) {
        Some(entry) => Some(entry.collection(&mut buf).and_then(Hash::of).ok_or(CmdError::WrongType)?),
        None => None,
    };
    let old = old.map(|hash| hash.at(call.now)).filter(|hash| !hash.is_empty());
    match (old, request.condition) {
        (None, _) if request.must_exist => return Err(CmdError::Fixed("Document does not exist")),
        (Some(_), _) if !request.replaces => return Err(CmdError::Fixed("Document already exists")),
        (Some(hash), Some(condition)) if !filter::is_true(condition, false, definition, key, Document::Hash(hash)) => {
            call.reply.status("NOADD");
            return Ok(());
        }
        _ => {}
    }
    if !request.keeps_other_fields {
        delete_key(ks, key, call);
    }
    let argv = Argv::from_args(&[&[b"HSET", key], &request.pairs[..]].concat());
    let (caller, now) = (call.caller, call.now);
    // HMSET is HSET with the reply OK.
    (HMSET.run)(ks, &mut Call { args: Args::of(&argv), caller, now, woken_by: None, reply: call.reply, fx: call.fx })?;
    call.replicate_argv(argv);
    Ok(())
}

/// FT.GET, and FT.MGET, which replies `AS_ARRAY`.
fn get<const AS_ARRAY: bool>(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let (definition, ks) = hash_index(context, call.arg(1))?;
    let keys = call.args.from(2);
    if AS_ARRAY {
        call.reply.array(keys.len());
    }
    for key in keys {
        let hash = ks.read_typed::<Hash>(key, call).ok().flatten().map(|hash| hash.at(call.now));
        let hash = hash.filter(|hash| !hash.is_empty() && definition.covers(key));
        let Some(hash) = hash.filter(|hash| filter::accepts(definition, key, Document::Hash(*hash))) else {
            call.reply.null();
            continue;
        };
        let pairs = hash.iter().map(|(field, value)| [bytes_of(field), bytes_of(value)]);
        let strings: Vec<_> = pairs.filter(|[field, _]| !definition.is_metadata(field)).flatten().collect();
        call.reply.array(strings.len());
        strings.iter().for_each(|string| call.reply.bulk(string));
        if call.reply.is_full() {
            break;
        }
    }
    Ok(())
}

fn delete(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    context.index(call.arg(1))?;
    let is_deleted = delete_key(context.ks, call.arg(2), call);
    call.reply.int(is_deleted.into());
    Ok(())
}

/// Deletes a key with the effects of DEL. Returns true if it existed.
fn delete_key(ks: &mut Keyspace, key: &[u8], call: &mut Call<'_>) -> bool {
    let is_deleted = ks.delete(key, call);
    if is_deleted {
        call.modified(key, event::DEL, 1);
        call.replicate_as(&[b"DEL", key]);
    }
    is_deleted
}
