//! Formatting of Lua values and command replies for the debugger.
//!
//! Counterpart in C Redis: `ldbCatStackValueRec`, `ldbRedisProtocolToHuman`.

use mlua::{Lua, Value};
use redstart_base::num;
use redstart_base::quote::repr;
use redstart_base::resp::reader::{self, Element};

/// Maximum table nesting depth that is printed.
const MAX_DEPTH: usize = 10;

/// Appends a value in a notation close to Lua syntax.
pub fn value(lua: &Lua, out: &mut Vec<u8>, shown: &Value) {
    nested(lua, out, shown, 0);
}

fn nested(lua: &Lua, out: &mut Vec<u8>, shown: &Value, depth: usize) {
    if depth == MAX_DEPTH {
        return out.extend_from_slice(b"<max recursion level reached! Nested table?>");
    }
    let kind = match shown {
        Value::Nil => return out.extend_from_slice(b"nil"),
        Value::Boolean(yes) => return out.extend_from_slice(if *yes { b"true" } else { b"false" }),
        Value::Integer(_) | Value::Number(_) => {
            // Use Lua's own number formatting.
            if let Ok(Some(text)) = lua.coerce_string(shown.clone()) {
                out.extend_from_slice(&text.as_bytes());
            }
            return;
        }
        Value::String(text) => return repr(out, &text.as_bytes()),
        Value::Table(table) => return self::table(lua, out, table, depth),
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        Value::LightUserData(_) => "light",
        _ => "userdata",
    };
    out.extend_from_slice(format!("\"{kind}@{:p}\"", shown.to_pointer()).as_bytes());
}

/// Appends a table as `{1; 2}` if iteration yields the keys 1, 2, ... in order, and as `{["key"]=value; ...}`
/// otherwise.
fn table(lua: &Lua, out: &mut Vec<u8>, table: &mlua::Table, depth: usize) {
    let (mut as_list, mut as_map) = (vec![b'{'], vec![b'{']);
    let mut is_list = true;
    for (i, pair) in table.pairs::<Value, Value>().enumerate() {
        let Ok((key, value)) = pair else { break };
        let next = i as i64 + 1;
        is_list &=
            matches!(&key, Value::Integer(n) if *n == next) || matches!(&key, Value::Number(n) if *n == next as f64);
        if i > 0 {
            as_list.extend_from_slice(b"; ");
            as_map.extend_from_slice(b"; ");
        }
        as_map.push(b'[');
        nested(lua, &mut as_map, &key, depth + 1);
        as_map.extend_from_slice(b"]=");
        let before = as_map.len();
        nested(lua, &mut as_map, &value, depth + 1);
        as_list.extend_from_slice(&as_map[before..]);
    }
    out.extend_from_slice(if is_list { &as_list } else { &as_map });
    out.push(b'}');
}

/// Appends the first RESP reply in `reply` and returns the remaining bytes.
pub fn reply<'a>(out: &mut Vec<u8>, reply: &'a [u8]) -> &'a [u8] {
    let Ok(Some((element, rest))) = reader::next(reply) else {
        out.extend_from_slice(b"NULL");
        return b"";
    };
    match element {
        Element::Int(value) => num::write_i64(out, value),
        Element::Status(text) => repr(out, &[b"+", text].concat()),
        Element::Error(text) => repr(out, &[b"-", text].concat()),
        Element::Bulk(text) => repr(out, text),
        Element::Array(len) => return list(out, rest, len, (b"[", b"]")),
        Element::Set(len) => return list(out, rest, len, (b"~(", b")")),
        Element::Map(len) => return map(out, rest, len),
        Element::NullBulk | Element::NullArray => out.extend_from_slice(b"NULL"),
        Element::Null => out.extend_from_slice(b"(null)"),
        Element::Boolean(value) => out.extend_from_slice(if value { b"#true" } else { b"#false" }),
        Element::Double(text) => out.extend_from_slice(&[b"(double) ", text].concat()),
        // As in Redis 7.0, big numbers and verbatim strings are not printed.
        _ => {}
    }
    rest
}

fn list<'a>(out: &mut Vec<u8>, mut rest: &'a [u8], len: usize, (open, close): (&[u8], &[u8])) -> &'a [u8] {
    out.extend_from_slice(open);
    for i in 0..len {
        if i > 0 {
            out.push(b',');
        }
        rest = reply(out, rest);
    }
    out.extend_from_slice(close);
    rest
}

fn map<'a>(out: &mut Vec<u8>, mut rest: &'a [u8], len: usize) -> &'a [u8] {
    out.push(b'{');
    for i in 0..len {
        if i > 0 {
            out.push(b',');
        }
        rest = reply(out, rest);
        out.extend_from_slice(b" => ");
        rest = reply(out, rest);
    }
    out.push(b'}');
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn human(text: &[u8]) -> String {
        let mut out = Vec::new();
        assert_eq!(reply(&mut out, text), b"");
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn debugger_formats_replies_like_redis() {
        assert_eq!(human(b"$11\r\nHello World\r\n"), "\"Hello World\"");
        assert_eq!(human(b"+OK\r\n"), "\"+OK\"");
        assert_eq!(human(b"*3\r\n$-1\r\n*-1\r\n$1\r\n5\r\n"), "[NULL,NULL,\"5\"]");
        assert_eq!(human(b"%2\r\n:0\r\n#f\r\n:1\r\n#t\r\n"), "{0 => #false,1 => #true}");
        assert_eq!(human(b"*3\r\n~2\r\n:0\r\n:1\r\n_\r\n,3.141\r\n"), "[~(0,1),(null),(double) 3.141]");
        // A truncated reply must not cause a panic.
        let mut out = Vec::new();
        reply(&mut out, b"$11\r\nHello");
        assert_eq!(out, b"NULL");
    }
}
