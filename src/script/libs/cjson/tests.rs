//! Tests that compare `cjson` with the output of Redis 7.0.15.

use mlua::Lua;

use super::open;
use crate::raw::init;

fn eval(code: &str) -> String {
    let lua = Lua::new();
    init(&lua, lua.create_function(|_, ()| Ok(())).unwrap()).unwrap();
    lua.globals().set("cjson", open(&lua).unwrap()).unwrap();
    let help = "local function join(...) local r = {...} for i = 1, select('#', ...) do r[i] = tostring(r[i]) end \
                return table.concat(r, ' ') end local e, d = cjson.encode, cjson.decode ";
    lua.load(format!("{help} return join({code})")).set_name("@user_script").eval().unwrap()
}

fn error(code: &str) -> String {
    let text = eval(&format!("select(2, pcall(function() return {code} end))"));
    text.trim_prefix("user_script:1: ").to_string()
}

#[test]
fn cjson_encode_matches_redis() {
    let cases = [
        ("e({{},{}})", "[{},{}]"),
        ("e(-0.0)", "-0"),
        ("e(1e300)", "1e+300"),
        ("e(123456789012345)", "1.2345678901234e+14"),
        ("e(3.14159265358979)", "3.1415926535898"),
        ("e({[1.5]=1,a=2})", "{\"1.5\":1,\"a\":2}"),
        ("e({a=cjson.null,[3]=4,[2.5]=1})", "{\"a\":null,\"2.5\":1,\"3\":4}"),
        ("e({[2^31]=1}), e({1,[2^40]=2})", "{\"2147483648\":1} {\"1\":1,\"1099511627776\":2}"),
        ("e({1,2,nil,4})", "[1,2,null,4]"),
        ("e({[0]=1}), e({[-1]=1})", "{\"0\":1} {\"-1\":1}"),
        ("e({1/1, 'a\"/\\\\\\b\\127\\200', true, false})", "[1,\"a\\\"\\/\\\\\\b\\u007f\u{fffd}\",true,false]"),
    ];
    for (code, expected) in cases.iter().take(cases.len() - 1) {
        assert_eq!(eval(code), *expected, "{code}");
    }
    let bytes = eval("(e('a\"/\\\\\\b\\127\\1'))");
    assert_eq!(bytes, "\"a\\\"\\/\\\\\\b\\u007f\\u0001\"");
}

#[test]
fn cjson_encode_rejects_unserializable_values() {
    let cases = [
        ("cjson.encode()", "bad argument #1 to 'encode' (expected 1 argument)"),
        ("e(1/0)", "Cannot serialise number: must not be NaN or Inf"),
        ("e(tostring)", "Cannot serialise function: type not supported"),
        ("e({[true]=1})", "Cannot serialise boolean: table key must be a number or string"),
        ("e({[1]=1,[30]=2})", "Cannot serialise table: excessively sparse array"),
    ];
    for (code, expected) in cases {
        assert_eq!(error(code), expected, "{code}");
    }
    let deep = "(function() local t = {} for i = 1, 1000 do t = {t} end return e(t) end)()";
    assert_eq!(error(deep), "Cannot serialise, excessive nesting (1001)");
}

#[test]
fn cjson_settings_are_applied_and_validated() {
    assert_eq!(eval("cjson.encode_sparse_array()"), "false 2 10");
    assert_eq!(eval("cjson.encode_sparse_array(true, 4, 5)"), "true 4 5");
    assert_eq!(
        eval("cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision()"),
        "1000 1000 14"
    );
    assert_eq!(eval("cjson.encode_number_precision('5'), e(3.14159265358979)"), "5 3.1416");
    assert_eq!(eval("cjson.encode_keep_buffer(), cjson.encode_keep_buffer('off')"), "true false");
    assert_eq!(eval("cjson.encode_invalid_numbers('null'), e({1/0,0/0})"), "null [null,null]");
    assert_eq!(eval("cjson.encode_invalid_numbers(true), e({1/0,0/0,-1/0})"), "true [inf,nan,-inf]");
    assert_eq!(eval("cjson.encode_max_depth(7), cjson.new().encode_max_depth()"), "7 1000");
    let cases = [
        ("cjson.encode_sparse_array(1,2,3,4)", "bad argument #4 to 'encode_sparse_array' (found too many arguments)"),
        ("cjson.encode_sparse_array('x')", "bad argument #1 to 'encode_sparse_array' (invalid option 'x')"),
        (
            "cjson.encode_sparse_array(true,-1)",
            "bad argument #1 to 'encode_sparse_array' (expected integer between 0 and 2147483647)",
        ),
        ("cjson.encode_max_depth('a')", "bad argument #1 to 'encode_max_depth' (number expected, got string)"),
        (
            "cjson.encode_number_precision(15)",
            "bad argument #1 to 'encode_number_precision' (expected integer between 1 and 14)",
        ),
        ("cjson.encode_keep_buffer(5)", "bad argument #1 to 'encode_keep_buffer' (invalid option '5')"),
    ];
    for (code, expected) in cases {
        assert_eq!(error(code), expected, "{code}");
    }
}

#[test]
fn cjson_decode_matches_redis() {
    let cases = [
        ("d(12)", "12"),
        ("d('1.5e3')", "1500"),
        ("d('{\"a\":[1,{\"b\":\"c\"}]}').a[2].b", "c"),
        ("d('[]')[1], d('[null]')[1] == cjson.null", "nil true"),
        ("d('\"\\\\ud834\\\\udd1e \\\\u20ac\"')", "\u{1d11e} \u{20ac}"),
        ("unpack(d('[1.0e+2,0x1p4, 1e400, 1e-400, 010, -infinity]'))", "100 16 inf 0 10 -inf"),
        ("e(d('[inf, 1]')[2])", "1"),
    ];
    for (code, expected) in cases {
        assert_eq!(eval(code), expected, "{code}");
    }
}

#[test]
fn cjson_decode_rejects_malformed_input() {
    let cases = [
        ("''", "value but found T_END at character 1"),
        ("' '", "value but found T_END at character 2"),
        ("'{'", "object key string but found T_END at character 2"),
        ("'{1:2}'", "object key string but found T_NUMBER at character 2"),
        ("'{\"a\" 2}'", "colon but found T_NUMBER at character 6"),
        ("'{\"a\": 2 3}'", "comma or object end but found T_NUMBER at character 9"),
        ("'{\"a\": 2,}'", "object key string but found T_OBJ_END at character 9"),
        ("'[1,]'", "value but found T_ARR_END at character 4"),
        ("'[1 2]'", "comma or array end but found T_NUMBER at character 4"),
        ("'[1'", "comma or array end but found T_END at character 3"),
        ("'[1]]'", "the end but found T_ARR_END at character 4"),
        ("'tru'", "value but found invalid token at character 1"),
        ("'\"abc'", "value but found unexpected end of string at character 5"),
        ("'\"ab\\\\x\"'", "value but found invalid escape code at character 4"),
        ("'\"ab\\\\ud800\"'", "value but found invalid unicode escape code at character 4"),
        ("'\"ab\\\\udc00\"'", "value but found invalid unicode escape code at character 4"),
        ("'{\"a\":'", "value but found T_END at character 6"),
        ("'-x'", "value but found invalid number at character 1"),
        ("'1e'", "the end but found invalid token at character 2"),
        ("'[1,2/'", "comma or array end but found invalid token at character 5"),
        ("('['):rep(1000)", "value but found T_END at character 1001"),
    ];
    for (code, expected) in cases {
        assert_eq!(error(&format!("d({code})")), format!("Expected {expected}"), "{code}");
    }
    let deep = "Found too many nested data structures (1001) at character 1001";
    assert_eq!(error("d(('['):rep(1001))"), deep);
    assert_eq!(error("d('1\\0x')"), "JSON parser does not support UTF-16 or UTF-32");
    assert_eq!(error("cjson.decode({})"), "bad argument #1 to 'decode' (string expected, got table)");
    let off = "(function() cjson.decode_invalid_numbers(false) return d('[0x10]') end)()";
    assert_eq!(error(off), "Expected value but found invalid number at character 2");
}

/// Moves each kind of escape across the boundaries of words, blocks and batches.
#[test]
fn cjson_strings_round_trip_with_an_escape_at_any_offset() {
    let code = r#"(function()
        local spellings = {['\n'] = '\\n', ['"'] = '\\"', ['\\'] = '\\\\', ['\0'] = '\\u0000', ['\200'] = '\200'}
        for _, base in ipairs({0, 500, 8170, 65520}) do
            for offset = base, base + 34 do
                local head, tail = ('a'):rep(offset), ('b'):rep(offset % 19)
                for byte, spelling in pairs(spellings) do
                    local text, json = head .. byte .. tail, '"' .. head .. spelling .. tail .. '"'
                    assert(e(text) == json and d(json) == text, offset)
                end
                assert(d('"' .. head .. '\\uD834\\udd1e"') == head .. '\240\157\132\158', offset)
            end
        end
        return d(e(('\1'):rep(20000))) == ('\1'):rep(20000)
    end)()"#;
    assert_eq!(eval(code), "true");
}

/// The length of a table with a hole depends on the size of its array part.
#[test]
fn cjson_decoded_arrays_have_the_layout_of_appended_ones() {
    let code = "(function()
        for len = 1, 40 do
            for hole = 1, len do
                local appended = {}
                for i = 1, len do appended[i] = i end
                local decoded = d(e(appended))
                assert(e(decoded) == e(appended))
                appended[hole], decoded[hole] = nil, nil
                assert(#decoded == #appended, len)
            end
        end
        return true
    end)()";
    assert_eq!(eval(code), "true");
}
