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

/// Appends the first reply in `resp` as readable text, and returns the bytes after it.
pub fn reply<'a>(out: &mut Vec<u8>, resp: &'a [u8]) -> &'a [u8] {
    let (element, rest) = reader::next(resp).ok().flatten().unwrap_or((Element::NullBulk, &[]));
    match element {
        Element::Array(len) | Element::Push(len) => return aggregate(out, rest, len, ["[", "]"], &[","]),
        Element::Set(len) => return aggregate(out, rest, len, ["~(", ")"], &[","]),
        Element::Map(pairs) => return aggregate(out, rest, 2 * pairs, ["{", "}"], &[" => ", ","]),
        // An attribute precedes the reply that it describes, and is not shown.
        Element::Attribute(pairs) => {
            return reply(out, (0..2 * pairs).fold(rest, |rest, _| reply(&mut Vec::new(), rest)));
        }
        Element::Int(value) => num::write_i64(out, value),
        Element::Double(digits) => out.extend([b"(double) ", digits].concat()),
        Element::BigNumber(digits) => out.extend(digits),
        Element::Bulk(text) | Element::Verbatim { text, .. } => repr(out, text),
        Element::Status(text) => repr(out, &[b"+", text].concat()),
        Element::Error(text) => repr(out, &[b"-", text].concat()),
        Element::Boolean(value) => out.extend(format!("#{value}").bytes()),
        Element::Null => out.extend(b"(null)"),
        Element::NullBulk | Element::NullArray => out.extend(b"NULL"),
    }
    rest
}

/// Appends `len` replies between `brackets`, using the `separators` in turn. Returns the bytes after them.
fn aggregate<'a>(out: &mut Vec<u8>, resp: &'a [u8], len: usize, brackets: [&str; 2], separators: &[&str]) -> &'a [u8] {
    out.extend(brackets[0].bytes());
    let before_each = [""].iter().chain(separators.iter().cycle()).take(len);
    let rest = before_each.fold(resp, |rest, separator| {
        out.extend(separator.bytes());
        reply(out, rest)
    });
    out.extend(brackets[1].bytes());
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
        assert_eq!(human(b"*4\r\n(12\r\n=6\r\ntxt:hi\r\n|1\r\n+k\r\n+v\r\n*0\r\n-E\r\n"), "[12,\"hi\",[],\"-E\"]");
        // A truncated reply must not cause a panic.
        let mut out = Vec::new();
        reply(&mut out, b"$11\r\nHello");
        assert_eq!(out, b"NULL");
    }
}
