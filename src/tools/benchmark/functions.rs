//! The `function_load` and `fcall` tests.
//!
//! Generates the function library and the two commands.
//!
//! Counterpart in C Redis: none. The library and function names are those of `generateFunctionScript` in Valkey's
//! benchmark.

use super::requests::{NODE_TAG, Test};

/// The test names for `-t`. These tests do not run by default, because they leave a library on the server.
pub const NAMES: [&str; 2] = ["function_load", "fcall"];

/// Returns a library with `functions` functions, each of which returns its first key.
fn library(functions: usize) -> Vec<u8> {
    let mut text = "#!lua name=benchlib\n".to_owned();
    for number in 1..=functions {
        text.push_str(&format!("redis.register_function('foo{number}', function(keys) return keys[1] end)\n"));
    }
    text.into_bytes()
}

fn load_command(functions: usize) -> Vec<Vec<u8>> {
    vec![b"FUNCTION".to_vec(), b"LOAD".to_vec(), b"REPLACE".to_vec(), library(functions)]
}

/// Returns the tests named in `chosen`. The loaded library has `functions` functions, and each call has `keys` keys. If
/// `tagged` is set, keys contain a hash tag.
pub fn tests(chosen: &[String], functions: usize, keys: usize, tagged: bool) -> Vec<Test> {
    let is_chosen = |name: &str| chosen.iter().any(|chosen| chosen == name);
    let mut tests = Vec::new();
    if is_chosen(NAMES[0]) {
        tests.push(Test { title: "FUNCTION LOAD".to_owned(), ..Test::from_command(&load_command(functions)) });
    }
    if is_chosen(NAMES[1]) {
        let tag = if tagged { NODE_TAG } else { "" };
        let mut call = vec![b"FCALL".to_vec(), b"foo1".to_vec(), keys.to_string().into_bytes()];
        call.extend((1..=keys).map(|number| format!("key{tag}{number}").into_bytes()));
        tests.push(Test { title: "FCALL".to_owned(), setup: Some(load_command(1)), ..Test::from_command(&call) });
    }
    tests
}

#[cfg(test)]
mod checks {
    use super::*;

    #[test]
    fn fcall_test_loads_library_and_passes_keys() {
        let chosen = NAMES.map(str::to_owned);
        let found = tests(&chosen, 2, 2, true);
        assert_eq!(found.iter().map(|test| test.title.as_str()).collect::<Vec<_>>(), ["FUNCTION LOAD", "FCALL"]);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(text(&found[0].bytes).contains("'foo2'") && !text(&found[0].bytes).contains("'foo3'"));
        assert!(text(&found[1].setup.as_ref().unwrap()[3]).contains("'foo1'"));
        assert!(text(&found[1].bytes).ends_with("$1\r\n2\r\n$10\r\nkey:{tag}1\r\n$10\r\nkey:{tag}2\r\n"));
        assert!(tests(&chosen[..1], 1, 0, false)[0].setup.is_none() && tests(&[], 1, 1, false).is_empty());
    }
}
