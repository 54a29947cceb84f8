//! The rules for a script that is replayed from its source code.
//!
//! Redis before 5.0 logs and replicates scripts instead of their effects, and 5.0 to 6.2 can be configured to. Such a
//! script is repeatable because unordered replies are sorted for it, and `math.random` always starts from one seed.
//!
//! Counterpart in C Redis: `luaSortArray` and `evalGenericCommand` up to 6.2.

use redstart_base::resp::ReplyBuf;
use redstart_base::resp::reader::{self, Element};
use redstart_store::keyspace::SortKey;

pub const RANDOM_SEED: u32 = 0;
pub const SORTED_COMMANDS: [&str; 7] = ["hkeys", "hvals", "keys", "sdiff", "sinter", "smembers", "sunion"];

pub const AOF_ADVICE: &str = "this script needs the Lua environment of an older Redis, so its writes would be lost. The \
    file is not corrupt. Load it with that Redis, stop the writers and run BGREWRITEAOF, which replaces scripts with data";

/// The globals that old releases offer, but the sandbox does not.
const REMOVED_GLOBALS: [&str; 7] = ["debug", "dofile", "getfenv", "loadfile", "newproxy", "print", "setfenv"];

/// Sorts the array of strings that begins at `start`, in the order in which Lua compares strings.
#[cold]
pub fn sort_reply(reply: &mut ReplyBuf, start: usize, sort_key: Option<SortKey>) {
    let bytes = reply.since(start).into_owned();
    let Ok(Some((Element::Array(_), mut rest))) = reader::next(&bytes) else { return };
    reply.truncate(start + bytes.len() - rest.len());
    let mut strings = Vec::new();
    while let Ok(Some((Element::Bulk(string), tail))) = reader::next(rest) {
        let mut key = Vec::new();
        if let Some(sort_key) = sort_key {
            sort_key(string, &mut key);
        }
        strings.push((key, string));
        rest = tail;
    }
    strings.sort_unstable();
    for (_, string) in strings {
        reply.bulk(string);
    }
}

/// Returns true if a script's error comes from a restriction that old releases lack. Any other error may have occurred
/// there too, because they also propagate a script that has failed. That includes the creation of a global, for which
/// the sandbox gives a replayed script a separate error.
pub fn is_sandbox_error(message: &[u8]) -> bool {
    let message = String::from_utf8_lossy(message);
    message.contains("Attempt to modify a readonly table")
        || REMOVED_GLOBALS.iter().any(|name| message.contains(&format!("global variable '{name}'")))
}

/// Returns true if a replicated script has failed in a way in which it cannot have failed on its master.
pub fn fails_only_here(message: &[u8]) -> bool {
    is_sandbox_error(message) || message.starts_with(b"NOSCRIPT ") || message.starts_with(b"ERR Error compiling")
}
