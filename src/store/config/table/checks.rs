//! Validators for individual directives, beyond the syntax of their value type.
//!
//! Covers file names, host names, addresses and process title templates. Checks that involve several directives are in
//! `config::check`.
//!
//! Counterpart in C Redis: the `isValid…` functions of `config.c`.

use redstart_base::num;

use crate::config::directive::ConfigResult;

/// The maximum host name length plus one.
const HOST_NAME_LIMIT: usize = 256;

fn reject_if(is_invalid: bool, text: &'static str) -> ConfigResult {
    if is_invalid { Err(text.into()) } else { Ok(()) }
}

fn is_path(name: &[u8]) -> bool {
    name.iter().any(|byte| matches!(byte, b'/' | b'\\'))
}

pub(super) fn dbfilename(name: &[u8]) -> ConfigResult {
    reject_if(is_path(name), "dbfilename can't be a path, just a filename")
}

pub(super) fn appendfilename(name: &[u8]) -> ConfigResult {
    reject_if(name.is_empty(), "appendfilename can't be empty")?;
    reject_if(is_path(name), "appendfilename can't be a path, just a filename")
}

pub(super) fn appenddirname(name: &[u8]) -> ConfigResult {
    reject_if(name.is_empty(), "appenddirname can't be empty")?;
    reject_if(is_path(name), "appenddirname can't be a path, just a dirname")
}

pub(super) fn array_slice_size(size: &[u8]) -> ConfigResult {
    reject_if(!num::parse_u64(size).is_some_and(u64::is_power_of_two), "array-slice-size must be a power of two")
}

pub(super) fn announced_hostname(name: &[u8]) -> ConfigResult {
    reject_if(name.len() >= HOST_NAME_LIMIT, "Hostnames must be less than 256 characters")?;
    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    reject_if(!name.iter().all(fits), "Hostnames may only contain alphanumeric characters, hyphens or dots")
}

pub(super) fn optional_ipv4(text: &[u8]) -> ConfigResult {
    let is_valid = text.is_empty() || String::from_utf8_lossy(text).parse::<core::net::Ipv4Addr>().is_ok();
    reject_if(!is_valid, "Invalid IPv4 address")
}

pub(super) fn optional_ipv6(text: &[u8]) -> ConfigResult {
    let is_valid = text.is_empty() || String::from_utf8_lossy(text).parse::<core::net::Ipv6Addr>().is_ok();
    reject_if(!is_valid, "Invalid IPv6 address")
}

/// Rejects control characters in the `availability-zone` name, because INFO prints the name within one line.
pub(super) fn availability_zone(name: &[u8]) -> ConfigResult {
    reject_if(name.iter().any(u8::is_ascii_control), "availability-zone can't contain control characters")
}

pub(super) fn proc_title_template(template: &[u8]) -> ConfigResult {
    let is_nonblank = is_title_nonblank(template);
    let message = "template format is invalid or contains unknown variables";
    reject_if(is_nonblank != Some(true), message)
}

/// Returns whether the `proc-title-template` value always expands to a non-blank process title, or `None` if the
/// template is malformed. `{{` is a literal brace.
fn is_title_nonblank(template: &[u8]) -> Option<bool> {
    let mut is_nonblank = false;
    let mut rest = template;
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        if byte != b'{' {
            is_nonblank |= byte != b' ';
        } else if let Some(tail) = rest.strip_prefix(b"{") {
            is_nonblank = true;
            rest = tail;
        } else {
            let end = rest.iter().position(|&byte| byte == b'}')?;
            is_nonblank |= match &rest[..end] {
                b"listen-addr" | b"port" | b"tls-port" | b"config-file" => true,
                b"title" | b"server-mode" | b"unixsocket" => false,
                _ => return None,
            };
            rest = &rest[end + 1..];
        }
    }
    Some(is_nonblank)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_not_paths() {
        assert!(dbfilename(b"dump.rdb").is_ok());
        assert!(dbfilename(b"").is_ok());
        assert_eq!(dbfilename(b"a/b").unwrap_err().to_string(), "dbfilename can't be a path, just a filename");
        assert!(appendfilename(b"").is_err());
        assert!(appenddirname(b"a\\b").is_err());
    }

    #[test]
    fn hostname_length_and_characters_are_validated() {
        assert!(announced_hostname(b"a-1.example").is_ok());
        assert!(announced_hostname(b"").is_ok());
        assert!(announced_hostname(b"a b").is_err());
        assert!(announced_hostname(&[b'a'; 255]).is_ok());
        assert!(announced_hostname(&[b'a'; 256]).is_err());
    }

    #[test]
    fn title_templates_need_known_variables_and_some_text() {
        for good in ["{title} {listen-addr} {server-mode}", "x", "{{x}", "{port}{title}"] {
            assert!(proc_title_template(good.as_bytes()).is_ok(), "{good}");
        }
        for bad in ["", "  ", "{title}", "{foo}", "{port", "a {port} {bar}"] {
            assert!(proc_title_template(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
