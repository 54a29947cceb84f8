//! `Info`: the fields of an INFO or CLUSTER INFO reply, by name.
//!
//! Also parses fields with several parts, such as `db0:keys=1,…`.
//!
//! Invariants: a field that the server does not report is `None`, never zero.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub struct Info(BTreeMap<String, String>);

impl FromIterator<(String, String)> for Info {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(fields: I) -> Info {
        Info(fields.into_iter().collect())
    }
}

impl Info {
    pub fn parse(text: &[u8]) -> Info {
        let text = String::from_utf8_lossy(text);
        let fields = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':'));
        Info(fields.map(|(name, value)| (name.to_owned(), value.trim_end().to_owned())).collect())
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<f64> {
        self.text(name)?.parse().ok().filter(|number: &f64| number.is_finite())
    }

    pub fn is(&self, name: &str, value: &str) -> bool {
        self.text(name) == Some(value)
    }

    /// Returns the server's own version. For Redstart and Valkey, `redis_version` is only the Redis version that they
    /// are compatible with.
    pub fn version(&self) -> Option<String> {
        let own = |name: &&str| Some(format!("{name}-{}", self.text(&format!("{name}_version"))?));
        ["redstart", "valkey"].iter().find_map(own).or_else(|| Some(self.text("redis_version")?.to_owned()))
    }

    /// Returns all fields whose name starts with `prefix`, with the prefix removed.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let from = self.0.range(prefix.to_owned()..);
        from.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, value.as_str())))
    }

    /// Returns each database's number and its `keys=1,expires=0,…` value.
    pub fn databases(&self) -> impl Iterator<Item = (&str, &str)> {
        self.with_prefix("db").filter(|(number, _)| number.bytes().all(|byte| byte.is_ascii_digit()))
    }

    /// Returns the replicas of a master, each as `ip=…,port=…,state=…,offset=…,lag=…`.
    pub fn replicas(&self) -> impl Iterator<Item = &str> {
        self.numbered("slave")
    }

    /// Returns the name of each master that a sentinel monitors, and its `status=…,address=…,slaves=…,sentinels=…`.
    pub fn monitored_masters(&self) -> impl Iterator<Item = (&str, &str)> {
        self.numbered("master").filter_map(|parts| {
            // A name may contain commas and equals signs.
            let (name, rest) = parts.split_at(parts.rfind(",status=")?);
            Some((name.strip_prefix("name=")?, &rest[1..]))
        })
    }

    /// Returns the values of the fields named `prefix` plus a number: `master0`, `master1` and so on, but not
    /// `master_host`.
    fn numbered<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let numbered = self.with_prefix(prefix).filter(|(number, _)| number.bytes().all(|byte| byte.is_ascii_digit()));
        numbered.map(|(_, parts)| parts)
    }
}

/// Returns the value of `name` in a list such as `a=1,b=2`.
pub fn part<'a>(parts: &'a str, name: &str) -> Option<&'a str> {
    parts.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

pub fn part_number(parts: &str, name: &str) -> Option<f64> {
    part(parts, name)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_field_is_none_not_zero() {
        let text = b"# Server\r\nredis_version:7.0.15\r\nslave0:ip=::1,port=7,state=online,offset=9,lag=1\r\n\
            slave_expires_tracked_keys:0\r\ndb0:keys=3,expires=1\r\ndb12:keys=4\r\nratio:nan\r\n";
        let info = Info::parse(text);
        assert_eq!((info.text("redis_version"), info.number("redis_version")), (Some("7.0.15"), None));
        assert_eq!((info.number("ratio"), info.number("uptime")), (None, None));
        assert_eq!(info.replicas().filter_map(|parts| part_number(parts, "lag")).collect::<Vec<_>>(), [1.0]);
        assert_eq!(info.databases().filter_map(|(_, parts)| part_number(parts, "keys")).sum::<f64>(), 7.0);
        assert_eq!(part("keys=3,expires=1", "key"), None);
        assert_eq!(info.version().as_deref(), Some("7.0.15"));
        assert_eq!(
            Info::parse(b"redis_version:7.2.4\nvalkey_version:9.1.2").version().as_deref(),
            Some("valkey-9.1.2")
        );
    }
}
