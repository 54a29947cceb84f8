//! Tests that compare the replacements with Lua's built-in functions and verify that they run timeout checks.

use mlua::{Lua, MultiValue, Value, VmState};

use super::*;

/// Returns two Lua states. The first has the interruptible string and table functions, with the Lua code
/// `timeout_check` as its timeout check. The second has Lua's built-in functions.
fn states(timeout_check: &str) -> (Lua, Lua) {
    let (ours, plain) = (Lua::new(), Lua::new());
    raw::init(&ours, ours.load(timeout_check).into_function().unwrap()).unwrap();
    open(&ours, &ours.create_table().unwrap()).unwrap();
    (ours, plain)
}

/// Evaluates Lua code and formats its results as one string.
fn eval_to_string(lua: &Lua, code: &str) -> String {
    let all = lua.load(code).set_name("@script").eval::<MultiValue>().unwrap();
    let words = all.iter().map(|value| match value {
        Value::String(text) => format!("{:?}", text.as_bytes().to_vec().escape_ascii().to_string()),
        other => other.to_string().unwrap(),
    });
    words.collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_same(ours: &Lua, plain: &Lua, body: &str) -> String {
    let code = format!("return pcall(function() {body} end)");
    let got = eval_to_string(ours, &code);
    assert_eq!(got, eval_to_string(plain, &code), "{body}");
    got
}

/// A deterministic pseudo-random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn text(&mut self, pieces: &[&str], max_pieces: usize) -> String {
        (0..self.below(max_pieces + 1)).map(|_| pieces[self.below(pieces.len())]).collect()
    }
}

const PIECES: &[&str] = &[
    "a", "b", "c", "a", "b", "1", " ", ".", "%a", "%d", "%S", "%W", "%x", "[ab]", "[^a]", "[a-c]", "[%d_]", "[]a]",
    "[^]]", "*", "*", "+", "-", "?", "?", "(", ")", "(", ")", "()", "%1", "%2", "%bab", "%b()", "%f[%a]", "%f[^%w]",
    "^", "$", "%", "[", "]", "%%", "%.", "\\0", "%z", "\\255",
];
const TEXT: &[&str] = &["a", "b", "c", "ab", "aab", "1", "23", " ", "(", ")", "_", "]", "%", ".", "\\0", "\\200", "A"];

#[test]
#[ignore = "slow"]
fn random_patterns_match_like_stock_lua() {
    let (ours, plain) = states("");
    let mut random = Random(21);
    let (mut found, mut wrong) = (0, 0);
    for _ in 0..6000 {
        let (text, pattern) = (random.text(TEXT, 10), random.text(PIECES, 6));
        let from = random.below(16) as i32 - 7;
        let with = ["'<%1>'", "'%0%0'", "'%2%%'", "'%'", "'x\\0y%'", "7", "{a='x', b=false, ab=3}", "string.upper"];
        let with = with[random.below(with.len())];
        for call in [
            format!("return string.find('{text}', '{pattern}', {from})"),
            format!("return string.match('{text}', '{pattern}', {from})"),
            format!("return string.find('{text}', '{pattern}', {from}, true)"),
            format!("return string.gsub('{text}', '{pattern}', {with})"),
            format!("return string.gsub('{text}', '{pattern}', function(...) return #{{...}} .. (...) end, {from})"),
            format!(
                "local t = {{}} for a, b in string.gmatch('{text}', '{pattern}') do \
                     t[#t + 1] = tostring(a) .. tostring(b) end return #t, table.concat(t, '|')"
            ),
        ] {
            let got = assert_same(&ours, &plain, &call);
            found += usize::from(got.starts_with("true") && got != "true nil");
            wrong += usize::from(got.contains("malformed") || got.contains("capture"));
        }
    }
    assert!(found > 10_000 && wrong > 3000, "{found} {wrong}");
}

#[test]
fn argument_handling_matches_stock_lua() {
    let (ours, plain) = states("");
    for body in [
        "return string.find()",
        "return string.find('a')",
        "return string.find({}, 'a')",
        "return string.find(121, 2)",
        "return ('abc'):find('c', -1)",
        "return ('abc'):find('', 10)",
        "return ('abc'):find('', 10, true)",
        "return ('a\\0b'):find('a\\0b')",
        "return ('a\\0b'):find('\\0b', 1, true)",
        "return ('abc'):find('b', {})",
        "return ('abc'):gsub('b')",
        "return ('abc'):gsub('b', true)",
        "return ('abc'):gsub('b', 'c', 'd')",
        "return ('abc'):gsub('b', function() return {} end)",
        "return ('abc'):gsub('b', function() error('mine') end)",
        "return ('abc'):gsub('%w', setmetatable({}, {__index = function(_, k) return k .. k end}))",
        "return ('abc'):gsub('%w', setmetatable({}, {__index = function(_, k) error(k) end}))",
        "return ('hello world'):gsub('o', '0', 1)",
        "return ('abc'):gsub('^%w', 'x')",
        "return ('abc'):gsub('', '-')",
        "return ('x = 1, y = 2'):gsub('(%w+) = (%w+)', '%2 = %1')",
        "return string.gmatch()",
        "return string.gmatch('a')",
        "return string.gfind('a', 'a')()",
        "return string.gmatch('a', '(')()",
        "return string.rep()",
        "return string.rep('ab', -1), string.rep('ab', 3), string.rep('', 9), string.rep('a', 1000)",
        "return string.rep('ab', {})",
        "return string.rep(12, '2')",
        "return ('aBc\\200'):upper(), ('AbC\\200'):lower(), ('abc'):reverse(), (''):reverse()",
        "return string.upper(), 1",
        "return string.reverse({})",
        "return table.concat({1, 2.5, 'c'}, ', ')",
        "return table.concat({1, {}, 3})",
        "return table.concat({1, 2, 3}, ',', 2, 5)",
        "return table.concat({1, 2, 3}, 0, 2, 3)",
        "return table.concat({1, 2, 3}, ',', 3, 2)",
        "return table.concat()",
        "return table.concat({}, {})",
        "local t = {1, 2, 3} table.insert(t, 2, 9) table.insert(t, 7) return unpack(t)",
        "local t = {} table.insert(t, 3, 9) return t[1], t[2], t[3], #t",
        "return table.insert({}, 1, 2, 3)",
        "return table.insert({})",
        "return table.insert({1}, 'x', 3)",
        "return table.insert(nil, 3)",
        "local t = {1, 2, 3} return table.remove(t), table.remove(t, 1), #t, table.remove(t, 9), t[1]",
        "return table.remove({}), table.remove({n = 1}, 1)",
        "return table.maxn({1, 2, [9.5] = 1, x = 3}), table.maxn({})",
        "return table.maxn(1)",
        "return table.sort({3, 'a'})",
        "return table.sort({3, 1, 2}, 1)",
        "return table.sort(nil)",
        "return table.sort({1, 2, 3, 4, 5, 6, 7, 8}, function() return true end)",
    ] {
        assert_same(&ours, &plain, body);
    }
}

#[test]
fn pattern_corner_cases_match_stock_lua() {
    let (ours, plain) = states("");
    let sets = ["[%a-z]+", "[]-a]+", "[^]-]+", "[a-]+", "[z-a]", "[%]]", "[!-%a]+", "[^]", "[a-%]", "[%%]"];
    let others =
        ["%baa", "%b()", "%b(", "%f[%z]", "%f[^%z]", "%fa", "a[", "q[", "a%", ")", "(a", "(a%1)", "$a", "a\\0("];
    for pattern in sets.into_iter().chain(others) {
        for function in ["find", "match"] {
            assert_same(&ours, &plain, &format!("return ('a-z]((%)_)$a'):{function}('{pattern}')"));
        }
    }
    for body in [
        "return ('a'):find(('()'):rep(32))",
        "return ('a'):find(('()'):rep(33))",
        "return ('abc'):gsub('%w*', 'x')",
        "return ('abbac'):find('[' .. ('b'):rep(100) .. 'a]+')",
        "return ('abc'):gsub('[', 'x', 0)",
        "return ('abc'):gsub('.', 'x', 2^32 + 1)",
        "return ('abc'):gsub('.', true, {})",
        "return string.gsub(123, 4, 5)",
        "local next = ('^a' .. 1):gmatch('^%a') collectgarbage() return next(), select('#', next()), next()",
    ] {
        assert_same(&ours, &plain, body);
    }
}

#[test]
fn long_set_is_not_searched_for_each_byte_of_a_run() {
    // Searching it each time would take 10^11 comparisons.
    let (ours, _) = states("");
    let end: usize = ours.load("return select(2, ('a'):rep(1e6):find('[' .. ('b'):rep(1e5) .. 'a]*'))").eval().unwrap();
    assert_eq!(end, 1_000_000);
}

#[test]
fn table_sort_compares_in_the_same_order_as_stock_lua() {
    let (ours, plain) = states("");
    let mut random = Random(5);
    for len in (0..60).chain([200, 1000]) {
        let values: Vec<String> = (0..len).map(|_| random.below(len / 2 + 1).to_string()).collect();
        let values = values.join(",");
        let body = format!(
            "local t, seen = {{{values}}}, {{}} for i, v in ipairs(t) do t[i] = {{v, i}} end \
             table.sort(t, function(a, b) seen[#seen + 1] = a[2] .. '<' .. b[2] return a[1] < b[1] end) \
             for i, v in ipairs(t) do t[i] = v[2] end return table.concat(t, ','), table.concat(seen, ' ')"
        );
        assert_same(&ours, &plain, &body);
        assert_same(&ours, &plain, &format!("local t = {{{values}}} table.sort(t) return table.concat(t, ',')"));
    }
}

/// Covers the lists that Rust sorts, and those that it must leave to Lua.
#[test]
fn table_sort_in_the_default_order_matches_stock_lua() {
    let (ours, plain) = states("");
    for element in [
        "n - 500.5",
        "({1/0, -1/0, 0, 1e-320, -1e-320})[n % 5 + 1]",
        "tostring(n)",
        "('a\\0\\200'):sub(n % 4) .. ('\\0b'):rep(n % 3)",
        "(n % 3 - 1) * 0",
        "i == 2 and 0/0 or n",
        "i == 3 and 'x' or n",
        "setmetatable({n % 7, i}, mt)",
    ] {
        for (len, less) in [(0, "nil"), (1, "nil"), (2, "nil"), (50, "nil"), (9000, "nil"), (9, "rawequal")] {
            let body = format!(
                "local t, mt = {{}}, {{__lt = function(a, b) return a[1] < b[1] end}} \
                 for i = 1, {len} do local n = i * 7919 % 1009 t[i] = {element} end table.sort(t, {less}) \
                 for i, v in ipairs(t) do t[i] = type(v) == 'table' and v[2] or v end return table.concat(t, ',')"
            );
            assert_same(&ours, &plain, &body);
        }
    }
}

#[test]
#[ignore = "slow"]
fn string_functions_work_across_chunk_boundaries() {
    let (ours, _) = states("");
    let code = "local s = string.rep('abc', 4000000) .. 'xyz' \
                return #s, s:find('cxy', 1, true), s:upper():sub(-4), s:reverse():sub(1, 5), s:find('x()y') , \
                       s:sub(8388600, 8388620), s:reverse():reverse() == s, (select(2, s:gsub('b', 'B')))";
    let wanted = "12000003 12000000 \"CXYZ\" \"zyxcb\" 12000001 \"cabcabcabcabcabcabcab\" true 4000000";
    assert_eq!(eval_to_string(&ours, code), wanted);
}

/// Without a timeout check to interrupt it, each case would run for at least a second, and some for centuries.
#[test]
#[ignore = "slow"]
fn slow_string_and_table_functions_run_timeout_checks() {
    for body in [
        "string.find(string.rep('a', 100), string.rep('a?', 100) .. string.rep('a', 101))",
        "string.match(string.rep('a', 30000), '.-.-.-b')",
        "string.gsub(string.rep('a', 30000), '.*.*b', 'x')",
        "string.gmatch(string.rep('(', 1000000), '%b()')()",
        "string.gsub(string.rep('a', 1000000), '', string.rep('%0', 100000))",
        "string.find(string.rep('a', 100000), '^[' .. string.rep('b', 1000000) .. 'a]-c')",
        "string.rep('x', 2000000000)",
        "local t = {} for i = 1, 100 do t[i] = string.rep('x', 10000000) end table.concat(t)",
        "local t = {} for i = 1, 300000 do t[i] = i end while true do table.insert(t, 1, 0) end",
        "local t = {} for i = 1, 300000 do t[i] = i end while true do table.remove(t, 1) t[#t + 1] = 1 end",
        "local t = {} for i = 1, 300000 do t[i] = i end while true do table.maxn(t) end",
        "table.insert({}, -2^31, 0)",
        "local t = {} for i = 1, 300000 do t[i] = -i end table.sort(t)",
        "local t = {} for i = 1, 300000 do t[i] = i end table.sort(t, rawequal)",
        "local s, t = string.rep('x', 10000000), {} for i = 1, 9000 do t[i] = s end table.sort(t)",
        "local s, t = string.rep('x', 10000000), {} for i = 1, 9000 do t[i] = s end t[8990], t[8991] = 1, 1 table.sort(t)",
        "local s = string.rep('x', 10000000) while true do s:find('y', 1, true) end",
    ] {
        let (ours, _) = states("looks = (looks or 0) + 1 if looks == 3 then error('enough', 0) end");
        // Fallback that ends the test, much later and with a different error, if the function never runs the timeout
        // check.
        let triggers = mlua::HookTriggers::new().every_nth_instruction(20_000_000);
        ours.set_global_hook(triggers, |_, _| Err::<VmState, _>(mlua::Error::runtime("late"))).unwrap();
        assert_eq!(
            eval_to_string(&ours, &format!("return pcall(function() {body} end)")),
            "false \"enough\"",
            "{body}"
        );
    }
}

#[test]
fn long_pattern_does_not_overflow_the_stack() {
    let (ours, _) = states("");
    let code = "local n = 300000 return string.find(string.rep('a', n), string.rep('a?', n) .. '$')";
    assert_eq!(eval_to_string(&ours, code), "1 300000");
}
