//! Finds the passwords, password hashes and other secrets in the text of a configuration file or an ACL file, and
//! decides which of them a rewrite leaves to the included files.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::quote;

use super::Config;
use super::table::{is_secret, lookup};

/// Clears each secret of `config` that the included files supply, so that a rewrite removes it from the main file. A copy
/// would expose it, and would override a later edit. `included` holds the values that those files have now.
pub fn clear_included(config: &mut Config, included: &BTreeMap<&'static str, Vec<u8>>) {
    for (&name, value) in included.iter().filter(|(name, _)| is_secret(name.as_bytes())) {
        let Some(directive) = lookup(name.as_bytes()) else { continue };
        let running = directive.get(config);
        let is_named = config.named_secrets.contains(name);
        if running.is_empty() && !is_named {
            continue;
        }
        // If the server still has the included value from its start, the file's present value is the newer one.
        let is_outdated = config.included.insert(name, value.clone()).as_ref() == Some(&running) && !is_named;
        if (*value == running || is_outdated && !value.is_empty()) && directive.set(config, &[Vec::new()]).is_ok() {
            config.included.remove(name);
        }
    }
}

/// Returns true if the text `new` has a secret that `old` lacks.
pub fn adds_secret(old: &[u8], new: &[u8]) -> bool {
    let secrets = |text: &[u8]| text.split(|&byte| byte == b'\n').flat_map(secrets_of_line).collect::<BTreeSet<_>>();
    let added = secrets(new);
    !added.is_empty() && !added.is_subset(&secrets(old))
}

fn secrets_of_line(line: &[u8]) -> Vec<Vec<u8>> {
    // An ACL file has no quoting, so a `user` line may have unbalanced quotes.
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let name = words.next().unwrap_or_default().to_ascii_lowercase();
    let first_secret = match &name[..] {
        b"user" => return words.filter(|word| matches!(word[0], b'>' | b'#')).map(<[u8]>::to_vec).collect(),
        b"sentinel" => match &words.next().unwrap_or_default().to_ascii_lowercase()[..] {
            b"sentinel-pass" => 2,
            b"auth-pass" => 3,
            _ => return Vec::new(),
        },
        name if is_secret(name) => 1,
        _ => return Vec::new(),
    };
    quote::split_args(line).into_iter().flatten().skip(first_secret).filter(|word| !word.is_empty()).collect()
}
