//! `CmdError`: the errors that a command can reply with.
//!
//! The messages of the named variants are defined only in this file. `Fixed` and `Text` carry their own.
//!
//! Counterpart in C Redis: `shared.*err`, `addReplyError*`.

use std::borrow::Cow;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CmdError {
    Syntax,
    WrongType,
    NotInteger,
    NotFloat,
    OutOfRange,
    Overflow,
    NoSuchKey,
    SameObject,
    IndexOutOfRange,
    DbIndexOutOfRange,
    BusyKey,
    NoAuth,
    Loading,
    Oom,
    ReadOnly,
    NoReplicas,
    MisconfRdb,
    /// The AOF cannot be written. Holds the operating system's error message.
    MisconfAof(String),
    ExecAbort,
    NestedMulti,
    WrongPass,
    /// The user lacks an ACL permission. Holds the message without the error code.
    NoPermission(Vec<u8>),
    Busy,
    /// "wrong number of arguments for 'name' command", with the name as COMMAND reports it.
    Arity(Cow<'static, str>),
    /// "invalid expire time in 'name' command".
    InvalidExpire(&'static str),
    /// A static message, including the error code (such as `ERR`).
    Fixed(&'static str),
    /// A message built at run time, including the error code.
    Text(Vec<u8>),
    /// An error passed on by a script. It was already counted in the error stats.
    Counted(Vec<u8>),
}

impl CmdError {
    pub fn text(text: impl Into<Vec<u8>>) -> CmdError {
        CmdError::Text(text.into())
    }

    /// Returns the error line without the leading `-` and the trailing CRLF.
    pub fn message(&self) -> Cow<'_, [u8]> {
        let fixed: &'static str = match self {
            CmdError::Syntax => "ERR syntax error",
            CmdError::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            CmdError::NotInteger => "ERR value is not an integer or out of range",
            CmdError::NotFloat => "ERR value is not a valid float",
            CmdError::OutOfRange => "ERR value is out of range",
            CmdError::Overflow => "ERR increment or decrement would overflow",
            CmdError::NoSuchKey => "ERR no such key",
            CmdError::SameObject => "ERR source and destination objects are the same",
            CmdError::IndexOutOfRange => "ERR index out of range",
            CmdError::DbIndexOutOfRange => "ERR DB index is out of range",
            CmdError::BusyKey => "BUSYKEY Target key name already exists.",
            CmdError::NoAuth => "NOAUTH Authentication required.",
            CmdError::Loading => "LOADING Redis is loading the dataset in memory",
            CmdError::Oom => "OOM command not allowed when used memory > 'maxmemory'.",
            CmdError::ReadOnly => "READONLY You can't write against a read only replica.",
            CmdError::NoReplicas => "NOREPLICAS Not enough good replicas to write.",
            CmdError::MisconfRdb => {
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
                 Writes are refused until a save succeeds (see stop-writes-on-bgsave-error). The server's log has the \
                 reason."
            }
            CmdError::ExecAbort => "EXECABORT Transaction discarded because of previous errors.",
            CmdError::NestedMulti => "ERR MULTI calls can not be nested",
            CmdError::WrongPass => "WRONGPASS invalid username-password pair or user is disabled.",
            CmdError::Busy => {
                "BUSY Redis is busy running a script. Wait, or stop it with SCRIPT KILL or SHUTDOWN NOSAVE."
            }
            CmdError::Fixed(text) => text,
            CmdError::NoPermission(reason) => return Cow::Owned([b"NOPERM ", &reason[..]].concat()),
            CmdError::Arity(name) => {
                return Cow::Owned(format!("ERR wrong number of arguments for '{name}' command").into_bytes());
            }
            CmdError::InvalidExpire(name) => {
                return Cow::Owned(format!("ERR invalid expire time in '{name}' command").into_bytes());
            }
            CmdError::MisconfAof(why) => {
                return Cow::Owned(format!("MISCONF Errors writing to the AOF file: {why}").into_bytes());
            }
            CmdError::Text(text) | CmdError::Counted(text) => return Cow::Borrowed(text),
        };
        Cow::Borrowed(fixed.as_bytes())
    }

    /// Returns the error code, the first word of `message`, for INFO errorstats. A message that does not start with a
    /// word of at most 30 bytes, which a script can produce, counts as `ERR`.
    pub fn prefix(message: &[u8]) -> &[u8] {
        match message.iter().take(31).position(|b| b" \r\n".contains(b)) {
            Some(end) => &message[..end],
            None => b"ERR",
        }
    }
}
