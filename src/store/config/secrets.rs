//! Finds the passwords, password hashes and other secrets in the text of a configuration file or an ACL file.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeSet;

use redstart_base::quote;

use super::table::is_secret;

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
