//! Formatting of Lua values and command replies for the debugger.
//!
//! Counterpart in C Redis: `ldbCatStackValueRec`, `ldbRedisProtocolToHuman`.

use mlua::{Lua, Table, Value};
use redstart_base::num;
use redstart_base::quote::repr;
use redstart_base::resp::reader::{self, Element};

/// A value inside this many tables is not shown, which also ends cycles.
const MAX_DEPTH: usize = 10;

/// Appends a Lua value, without running metamethods.
pub fn value(lua: &Lua, out: &mut Vec<u8>, shown: &Value) {
    ValueWriter { lua, out, depth: 0 }.value(shown);
}

struct ValueWriter<'a> {
    lua: &'a Lua,
    out: &'a mut Vec<u8>,
    /// The number of tables around the current value.
    depth: usize,
}

impl ValueWriter<'_> {
    fn text(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    fn value(&mut self, shown: &Value) {
        match shown {
            _ if self.depth == MAX_DEPTH => self.text("<max recursion level reached! Nested table?>"),
            Value::Nil => self.text("nil"),
            Value::Boolean(is_true) => self.text(&is_true.to_string()),
            Value::Integer(_) | Value::Number(_) => {
                if let Ok(Some(digits)) = self.lua.coerce_string(shown.clone()) {
                    self.out.extend_from_slice(&digits.as_bytes());
                }
            }
            Value::String(text) => repr(self.out, &text.as_bytes()),
            Value::Table(table) => self.table(table),
            Value::Function(_) => self.address("function", shown),
            Value::Thread(_) => self.address("thread", shown),
            Value::LightUserData(_) => self.address("light", shown),
            _ => self.address("userdata", shown),
        }
    }

    fn address(&mut self, kind: &str, shown: &Value) {
        self.text(&format!("\"{kind}@{:p}\"", shown.to_pointer()));
    }

    /// Appends the entries of a table. The keys are left out if they are 1, 2, 3 and so on.
    fn table(&mut self, table: &Table) {
        let entries = || table.pairs::<Value, Value>().map_while(Result::ok);
        let is_list = entries().zip(1..).all(|((key, _), position)| key.as_integer() == Some(position));
        self.text("{");
        self.depth += 1;
        for (index, (key, value)) in entries().enumerate() {
            if index > 0 {
                self.text("; ");
            }
            if !is_list {
                self.text("[");
                self.value(&key);
                self.text("]=");
            }
            self.value(&value);
        }
        self.depth -= 1;
        self.text("}");
    }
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

    fn shown(code: &str) -> String {
        let (lua, mut out) = (Lua::new(), Vec::new());
        value(&lua, &mut out, &lua.load(code).eval().unwrap());
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn debugger_shows_scalars_lists_and_maps() {
        assert_eq!(shown("nil"), "nil");
        assert_eq!(
            shown("{'a\\n', 2, 0.1, 2^53, true, false, {}}"),
            r#"{"a\n"; 2; 0.1; 9.007199254741e+15; true; false; {}}"#
        );
        assert_eq!(shown("{1, x = 'y'}"), r#"{[1]=1; ["x"]="y"}"#);
        assert_eq!(shown("{1, nil, 3}"), "{[1]=1; [3]=3}");
        assert_eq!(shown("{[{7}] = 1}"), "{[{7}]=1}");
        assert_eq!(shown("setmetatable({1}, {__index = error, __tostring = error, __pairs = error})"), "{1}");
        assert_eq!(shown("local t = {} for i = 1, 20000 do t[i] = {} end return t").len(), 4 * 20_000);
    }

    #[test]
    fn debugger_shows_the_address_of_opaque_values() {
        for (code, kind) in
            [("print", "function"), ("coroutine.create(function() end)", "thread"), ("newproxy()", "userdata")]
        {
            let text = shown(code);
            assert!(text.starts_with(&format!("\"{kind}@0x")) && text.ends_with('"'), "{text}");
        }
        let mut out = Vec::new();
        value(&Lua::new(), &mut out, &Value::NULL);
        assert_eq!(out, b"\"light@0x0\"");
    }

    #[test]
    fn debugger_stops_at_ten_nested_tables() {
        let nested = |depth: usize, inner: &str| format!("{}{inner}{}", "{".repeat(depth), "}".repeat(depth));
        let too_deep = nested(10, "<max recursion level reached! Nested table?>");
        assert_eq!(shown(&nested(9, "1")), nested(9, "1"));
        assert_eq!(shown(&nested(10, "1")), too_deep);
        assert_eq!(shown("local t = {} t[1] = t return t"), too_deep);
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
