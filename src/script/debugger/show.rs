//! Formatting of Lua values and command replies for the debugger.
//!
//! Counterpart in C Redis: `ldbCatStackValueRec`, `ldbRedisProtocolToHuman`.

use mlua::{Lua, Table, Value};
use redstart_base::num;
use redstart_base::quote::repr;
use redstart_base::resp::reader::{self, Element};

/// A value inside this many tables is not shown, which also ends cycles.
const MAX_DEPTH: usize = 10;
/// Once the text has this many bytes, the remaining entries of tables are left out. Tables can share their elements, so
/// a small value can have an endless text.
const MAX_LEN: usize = 1024 * 1024;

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
            if self.out.len() >= MAX_LEN {
                self.text("...");
                break;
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
    fn debugger_cuts_the_text_of_repeated_tables() {
        let text = shown("local t = {} for i = 1, 100 do t[i] = t end return t");
        assert!(text.len() < MAX_LEN + 1000 && text.ends_with("; ...}"), "{} bytes", text.len());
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
