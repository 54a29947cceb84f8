//! The fieldsets of HIMPORT: named lists of fields, from which hashes are created by sending only the values.
//!
//! The server keeps one `Fieldsets` per client and per running script. Unlike in Redis, the resulting hashes are
//! ordinary ones and do not share their field names.
//!
//! Invariants: fieldsets are never propagated or saved, so each created hash is propagated with its field names.
//!
//! Counterpart in C Redis: `himportPrepareCommand`, `himportSetCommand`.

use std::collections::HashMap;

use super::SET_EVENT;
use crate::call::{Call, CmdError, CmdResult};
use crate::keyspace::{Expire, Keyspace, NewValue};
use crate::value::{Hash, Typed};

/// A field's name, and the position of its value among the values of HIMPORT SET.
type Field = (Box<[u8]>, usize);

#[derive(Debug, Default)]
pub struct Fieldsets {
    by_name: HashMap<Box<[u8]>, Box<[Field]>>,
    /// The size of the names and fields in bytes.
    bytes: usize,
}

fn size_of_fieldset(name: &[u8], fields: &[Field]) -> usize {
    name.len() + size_of_val(fields) + fields.iter().map(|(field, _)| field.len()).sum::<usize>()
}

impl Fieldsets {
    pub fn memory(&self) -> usize {
        size_of::<Fieldsets>() + self.by_name.capacity() * size_of::<(Box<[u8]>, Box<[Field]>)>() + self.bytes
    }

    /// Implements HIMPORT PREPARE.
    pub fn prepare(&mut self, call: &mut Call<'_>) -> CmdResult {
        let mut fields: Box<[Field]> = call.args.from(3).map(Box::from).zip(0..).collect();
        // Redis returns the fields of an imported hash in this order.
        fields.sort_unstable_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        if fields.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(CmdError::Fixed("ERR duplicate field name in fieldset"));
        }
        let name = call.arg(2);
        self.remove(name);
        self.bytes += size_of_fieldset(name, &fields);
        self.by_name.insert(name.into(), fields);
        call.reply.ok();
        Ok(())
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        self.by_name.remove(name).inspect(|fields| self.bytes -= size_of_fieldset(name, fields)).is_some()
    }

    /// Implements HIMPORT DISCARD.
    pub fn discard(&mut self, call: &mut Call<'_>) -> CmdResult {
        call.reply.int(self.remove(call.arg(2)).into());
        Ok(())
    }

    /// Implements HIMPORT DISCARDALL.
    pub fn discard_all(&mut self, call: &mut Call<'_>) -> CmdResult {
        call.reply.len_of(std::mem::take(self).by_name.len());
        Ok(())
    }

    /// Implements HIMPORT SET, which replaces an existing hash and clears its TTL.
    pub fn create_hash(&self, ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
        const FIRST_VALUE: usize = 4;
        let (args, key, limits) = (call.args, call.arg(2), ks.settings.limits);
        let exists = ks.exists_for_write::<Hash>(key, call)?;
        let fields = self.by_name.get(args.get(3)).ok_or(CmdError::Fixed("ERR no such fieldset"))?;
        if fields.len() != args.len() - FIRST_VALUE {
            return Err(CmdError::Fixed("ERR value count does not match fieldset field count"));
        }
        let pairs = || fields.iter().map(|(field, at)| [&**field, args.get(FIRST_VALUE + at)]);
        let mut hash = Hash::default();
        hash.reserve(fields.len(), &limits);
        pairs().for_each(|[field, value]| _ = hash.set(field, value, &limits));
        ks.set(key, NewValue::Object(Box::new(hash.into_value())), Expire::Clear, call);
        call.modified_fields(key, SET_EVENT, 1, pairs().map(|[field, _]| field));
        if call.needs_propagation() {
            if exists {
                call.replicate_as(&[b"DEL", key]);
            }
            call.replicate_as(&[&b"HSET"[..], key].into_iter().chain(pairs().flatten()).collect::<Vec<_>>());
        }
        call.reply.ok();
        Ok(())
    }
}
