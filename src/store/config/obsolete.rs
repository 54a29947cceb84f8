//! Directives that older Redis releases accepted and that no longer have any effect.
//!
//! Each entry has the last release that accepted the directive and advice on what to use instead. `config-obsolete`
//! decides, after all lines are read, whether these directives are errors.
//!
//! Counterpart in C Redis: `deprecated_configs`, which lists three of them.

/// An obsolete directive.
#[derive(Debug)]
pub struct Obsolete {
    pub(crate) name: &'static str,
    /// The last release series that accepted it. `None` if Redis 8.8 still accepts and ignores it.
    pub(crate) last_release: Option<&'static str>,
    /// What to use instead, or why the directive is no longer needed.
    pub(crate) advice: &'static str,
}

const fn removed(name: &'static str, last_release: &'static str, advice: &'static str) -> Obsolete {
    Obsolete { name, last_release: Some(last_release), advice }
}

const fn ignored(name: &'static str, advice: &'static str) -> Obsolete {
    Obsolete { name, last_release: None, advice }
}

const VM: &str = "Redis removed its virtual memory feature: limit memory with maxmemory and maxmemory-policy";

pub(crate) static OBSOLETE: [Obsolete; 17] = [
    removed("glueoutputbuf", "2.4", "replies are always batched before they are sent"),
    removed("shareobjects", "1.3", "small integers are shared automatically"),
    removed("shareobjectspoolsize", "1.3", "small integers are shared automatically"),
    removed("vm-enabled", "2.4", VM),
    removed("vm-max-memory", "2.4", VM),
    removed("vm-max-threads", "2.4", VM),
    removed("vm-page-size", "2.4", VM),
    removed("vm-pages", "2.4", VM),
    removed("vm-swap-file", "2.4", VM),
    removed("really-use-vm", "2.4", VM),
    removed("hash-max-zipmap-entries", "2.4", "use hash-max-listpack-entries"),
    removed("hash-max-zipmap-value", "2.4", "use hash-max-listpack-value"),
    ignored("list-max-ziplist-entries", "use list-max-listpack-size"),
    ignored("list-max-ziplist-value", "use list-max-listpack-size"),
    ignored("lua-replicate-commands", "scripts always use effects replication"),
    removed("gopher-enabled", "6.2", "Gopher protocol support was removed"),
    ignored("io-threads-do-reads", "one thread does all network I/O, regardless of io-threads"),
];

/// Looks up an obsolete directive by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Obsolete> {
    OBSOLETE.iter().find(|obsolete| obsolete.name.as_bytes().eq_ignore_ascii_case(name))
}

impl Obsolete {
    /// Returns the message that reports the directive as obsolete.
    pub(crate) fn reason(&self) -> String {
        let name = self.name;
        match self.last_release {
            Some(release) => format!("'{name}' has no effect: Redis {release} was the last release that accepted it"),
            None => format!("'{name}' has no effect: Redis 8 also accepts and ignores it"),
        }
    }
}
