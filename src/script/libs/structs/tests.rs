//! Tests that compare `struct` with the output of Redis 7.0.15.

use mlua::Lua;

use super::open;

fn eval(code: &str) -> String {
    let lua = Lua::new();
    crate::raw::init(&lua, lua.load("").into_function().unwrap()).unwrap();
    lua.globals().set("struct", open(&lua).unwrap()).unwrap();
    let help = "local function join(...) local r = {...} for i = 1, select('#', ...) do r[i] = tostring(r[i]) end \
                return table.concat(r, ' ') end \
                local function p(...) return (struct.pack(...):gsub('.', function(c) \
                return ('%02x'):format(c:byte()) end)) end ";
    lua.load(format!("{help} return join({code})")).set_name("@user_script").eval().unwrap()
}

fn error(code: &str) -> String {
    let text = eval(&format!("select(2, pcall(function() return {code} end))"));
    text.trim_prefix("user_script:1: ").to_string()
}

#[test]
fn struct_pack_encodes_all_formats() {
    let cases = [
        (
            "p('bBhHlLTiI',1,2,3,4,5,6,7,8,9)",
            "0102030004000500000000000000060000000000000007000000000000000800000009000000",
        ),
        ("p('>bhli',1,3,5,8)", "0100030000000000000005000000 08"),
        ("p('!bi',1,2)", "0100000002000000"),
        ("p('!4bd',1,2)", "010000000000000000000040"),
        ("p('fd',1.5,2.5)", "0000c03f0000000000000440"),
        ("p('>fd',1.5,2.5)", "3fc000004004000000000000"),
        ("p('s','abc')..p('c0','abc')..p('c2','abc')..p('c','abc')..p('xx')", "61626300616263616261 0000"),
        ("p('i3i16>i16',1,-1,-1)", "010000ffffffffffffffff00000000000000000000000000000000ffffffffffffffff"),
        ("p('i1i2i4i8',-1,-2,-3,-4)", "fffefffdfffffffcffffffffffffff"),
        ("p('bbb',300,-129,1.7)", "2c7f01"),
        ("p('i8I8',2^63,2^64)", "00000000000000800000000000000000"),
        ("p('Li8',0/0,1/0)", "00000000000000800000000000000000"),
        ("p('s!8i','ab',1)", "6162000001000000"),
        ("p('i0',1)..p('i','5')", "05000000"),
    ];
    for (code, expected) in cases {
        assert_eq!(eval(code), expected.replace(' ', ""), "{code}");
    }
}

#[test]
fn struct_size_includes_padding() {
    let code = "struct.size('y'), struct.size('c10'), struct.size('!bihld'), struct.size('bihld'), \
                struct.size('b!4d'), struct.size('!16bi16'), struct.size('!'), \
                struct.size('c2147483647c2147483647')";
    assert_eq!(eval(code), "0 10 32 23 12 32 0 4294967294");
}

#[test]
fn struct_unpack_decodes_all_formats() {
    let cases = [
        (r"struct.unpack('bBhHi','\255\255\255\255\255\255\255\255\255\255')", "-1 255 -1 65535 -1 11"),
        (r"struct.unpack('>bBhHi','\255\255\1\2\3\4\5\6\7\8')", "-1 255 258 772 84281096 11"),
        ("struct.unpack('','abc',100)", "100"),
        (r"struct.unpack('s','abc\0def')", "abc 5"),
        (r"struct.unpack('Bc0','\2abc')", "ab 4"),
        (r"struct.unpack('sc0','3\0abc')", "abc 6"),
        ("struct.unpack('xb','abc')", "98 3"),
        ("struct.unpack('i3i9>i16I16',('\\255'):rep(44))", "-1 -1 -1 1.844674407371e+19 45"),
        ("struct.unpack('i0b','abc')", "0 97 2"),
        ("struct.unpack('!bi','abcdefghijk')", "97 1751606885 9"),
        ("struct.unpack('!b i','abcdefghijk',2)", "98 1751606885 9"),
        ("struct.unpack('b','abc',1.9)", "97 2"),
        ("struct.unpack('fd>fd',struct.pack('fd>fd',1.5,0.1,1.5,0.1))", "1.5 0.1 1.5 0.1 25"),
        ("select('#', struct.unpack(('b'):rep(7900),('a'):rep(8000)))", "7901"),
        ("select('#', struct.unpack(('c'):rep(7900),('a'):rep(8000)))", "7901"),
    ];
    for (code, expected) in cases {
        assert_eq!(eval(code), expected, "{code}");
    }
}

#[test]
fn struct_rejects_invalid_formats_and_arguments() {
    let cases = [
        ("struct.pack('ii',1)", "bad argument #3 to 'pack' (number expected, got nil)"),
        ("struct.pack('si',('a'):rep(600))", "bad argument #3 to 'pack' (number expected, got nil)"),
        ("struct.unpack('c0','12',1,1)", "format 'c0' needs a previous size"),
        ("struct.pack('s')", "bad argument #2 to 'pack' (string expected, got nil)"),
        ("struct.pack('i','x')", "bad argument #2 to 'pack' (number expected, got string)"),
        ("struct.pack('c5','abc')", "bad argument #3 to 'pack' (string too short)"),
        ("struct.pack('y',1)", "bad argument #1 to 'pack' (invalid format option 'y')"),
        ("struct.pack('i33',1)", "integral size 33 is larger than limit of 32"),
        ("struct.pack('!3i',1)", "alignment 3 is not a power of 2"),
        ("struct.pack('!0i',1)", "alignment 0 is not a power of 2"),
        ("struct.pack('c99999999999','a')", "integral size overflow"),
        ("struct.pack('c2147483647','a')", "bad argument #3 to 'pack' (string too short)"),
        ("struct.size('s')", "bad argument #1 to 'size' (option 's' has no fixed size)"),
        ("struct.size('c0')", "bad argument #1 to 'size' (option 'c0' has no fixed size)"),
        ("struct.size('(b)')", "bad argument #1 to 'size' (invalid format option '(')"),
        ("struct.unpack('i','abc')", "bad argument #2 to 'unpack' (data string too short)"),
        ("struct.unpack('i')", "bad argument #2 to 'unpack' (string expected, got no value)"),
        ("struct.unpack('b','abc',0)", "bad argument #3 to 'unpack' (offset must be 1 or greater)"),
        ("struct.unpack('b','abc',-1)", "bad argument #2 to 'unpack' (data string too short)"),
        ("struct.unpack('b','abc',2^40)", "bad argument #2 to 'unpack' (data string too short)"),
        ("struct.unpack(' ','abc',100)", "bad argument #2 to 'unpack' (data string too short)"),
        ("struct.unpack('!99999999999','abc',100)", "bad argument #2 to 'unpack' (data string too short)"),
        ("struct.unpack('!2147483648','abc')", "integral size overflow"),
        ("struct.unpack('s','abc')", "unfinished string in data"),
        (r"struct.unpack('c0','\2abc')", "format 'c0' needs a previous size"),
        (r"struct.unpack('bc0','\255abc')", "bad argument #2 to 'unpack' (data string too short)"),
        (r"struct.unpack('fc0','\0\0\192\127abc')", "bad argument #2 to 'unpack' (data string too short)"),
        ("struct.unpack('i33',('a'):rep(40))", "integral size 33 is larger than limit of 32"),
        ("struct.unpack(('b'):rep(9000),('a'):rep(9000))", "stack overflow (too many results)"),
    ];
    for (code, expected) in cases {
        assert_eq!(error(code), expected, "{code}");
    }
}
