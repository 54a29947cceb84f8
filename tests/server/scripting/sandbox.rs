//! The guards of the Lua sandbox: what reaches the compiler, and what one script can leave for the next.

use std::assert_matches;

use super::eval::{eval, results};
use crate::harness::{Reply, Server, bulk, wait_until};

const READ_ONLY: &str = "Attempt to modify a readonly table";
const TOO_LONG: &str = "the source is longer than 512 MiB";

fn server_with_setfenv() -> Server {
    Server::with_config("save \"\"\nlua-enable-deprecated-api yes\n")
}

/// Returns a Lua expression for a reader function that returns the values of the Lua list `pieces`, one per call.
fn reader_of(pieces: &str) -> String {
    format!("(function() local t, i = {{{pieces}}}, 0 return function() i = i + 1 return t[i] end end)()")
}

#[test]
fn load_reads_all_pieces_before_compiling() {
    let server = Server::start();
    let mut client = server.client();
    let count_calls = |pieces: &str| {
        format!("local t, calls = {{{pieces}}}, 0 load(function() calls = calls + 1 return t[calls] end) return calls")
    };
    // A parser that called the reader itself would stop at the syntax error in the first piece.
    assert_eq!(eval(&mut client, &count_calls("') ', 'a', 'b'")), Reply::Int(4));
    // It would also call the reader again after the end of an empty source.
    assert_eq!(eval(&mut client, &count_calls("")), Reply::Int(1));
    assert_eq!(eval(&mut client, &count_calls("''")), Reply::Int(1));
}

#[test]
fn load_returns_the_results_and_errors_of_lua() {
    let server = Server::start();
    let mut client = server.client();
    let long = "string.rep(' ', 100000)";
    for (code, expected) in [
        (format!("load({})()", reader_of("'ret', 'urn ', 4, 2, '', 'ignored'")), "42"),
        (format!("load({})()", reader_of(&format!("'return', {long}, '7'"))), "7"),
        (format!("type(load({}))", reader_of("")), "function"),
        (format!("load({})", reader_of("'x+'")), "nil (load):1: '=' expected near '+'"),
        (format!("load({}, '=mine')", reader_of(&format!("{long}, 'x+'"))), "nil mine:1: '=' expected near '+'"),
        (format!("load({})", reader_of("'return 1', {}")), "nil reader function must return a string"),
        (format!("(load({}))", reader_of("string.dump(function() end)")), "nil"),
        ("load(function() error('mine', 0) end)".to_owned(), "nil mine"),
        ("pcall(load, 'text')".to_owned(), "false bad argument #1 to '?' (function expected, got string)"),
        ("pcall(load, error, {})".to_owned(), "false bad argument #2 to '?' (string expected, got table)"),
        ("pcall(loadstring, '', {})".to_owned(), "false bad argument #2 to '?' (string expected, got table)"),
    ] {
        assert_eq!(results(&mut client, &code), bulk(expected), "{code}");
    }
}

#[test]
fn load_stops_a_reader_that_repeats_its_piece_forever() {
    let server = Server::start();
    let message = "nil reader function has returned too many pieces";
    assert_eq!(results(&mut server.client(), "load(function() return 'return 1' end)"), bulk(message));
}

#[test]
fn unpack_refuses_a_range_whose_length_overflows() {
    let server = Server::start();
    let mut client = server.client();
    for range in ["0, 2^31 - 1", "-1, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31, 0"] {
        let code = format!("pcall(unpack, {{1}}, {range})");
        assert_eq!(results(&mut client, &code), bulk("false too many results to unpack"), "{range}");
    }
}

#[test]
fn script_kill_ends_a_reader_that_never_returns() {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 20\n");
    let (mut slow, mut other) = (server.client(), server.client());
    slow.send(&["EVAL", "while true do load(function() while true do end end) end", "0"]);
    wait_until("SCRIPT KILL to succeed", || other.call(&["SCRIPT", "KILL"]).text() == "OK");
    let reply = slow.reply().text();
    assert!(reply.contains("Script killed by user"), "{reply}");
}

/// The unit test of `script::source` covers the source that clients send.
#[test]
fn source_above_the_size_limit_is_refused() {
    let server = Server::start();
    let mut client = server.client();
    let endless = "local piece, calls = string.rep(' ', 2^20), 0
                   local _, message = load(function() calls = calls + 1 return piece end)
                   return {calls, message}";
    assert_eq!(eval(&mut client, endless), Reply::Array(vec![Reply::Int(513), bulk(TOO_LONG)]));
}

#[test]
#[ignore = "slow"]
fn loadstring_refuses_source_above_the_size_limit() {
    let server = Server::start();
    let code = "loadstring(string.rep(' ', 2^29 + 1))";
    assert_eq!(results(&mut server.client(), code), bulk(&format!("nil {TOO_LONG}")));
}

/// Defines the Lua function `shared_values`, which returns every table and function that a script can reach from the
/// globals and the string metatable, through fields, metatables and environments. `KEYS` and `ARGV` are left out.
const SHARED_VALUES: &str = "
    local function shared_values()
      local found, seen = {}, {}
      local function visit(value)
        local kind = type(value)
        if (kind ~= 'table' and kind ~= 'function') or seen[value] then return end
        if value == rawget(_G, 'KEYS') or value == rawget(_G, 'ARGV') then return end
        seen[value] = true
        found[#found + 1] = value
        if kind == 'table' then
          for key, field in pairs(value) do visit(key) visit(field) end
          visit(getmetatable(value))
        elseif rawget(_G, 'getfenv') then
          visit(getfenv(value))
        end
      end
      visit(_G) visit(getmetatable('')) visit(shared_values)
      return found
    end";

/// Tries each way of writing to each shared table. Returns the number of tables, followed by the distinct outcomes.
const WRITE_TO_SHARED_TABLES: &str = "
    local writers = {
      function(t) table.insert(t, 'note') end,
      function(t) table.insert(t, 1, 'note') end,
      function(t) table.insert(t, -1, 'note') end,
      function(t) rawset(t, 1, 'note') end,
      function(t) t[1] = 'note' end,
      function(t) setmetatable(t, {}) end,
    }
    local result, seen = {0}, {}
    for _, value in ipairs(shared_values()) do
      if type(value) == 'table' then
        result[1] = result[1] + 1
        for _, write in ipairs(writers) do
          local _, message = pcall(write, value)
          local outcome = (message or 'written'):gsub('^.*: ', '')
          if not seen[outcome] then result[#result + 1] = outcome end
          seen[outcome] = true
        end
        -- As in Redis, these have nothing to change in an empty list, and so raise no error.
        table.sort(value)
        assert(table.remove(value) == nil and #value == 0)
      end
    end
    return result";

#[test]
fn shared_tables_reject_raw_writes() {
    let script = format!("{SHARED_VALUES} {WRITE_TO_SHARED_TABLES}");
    let library = format!("#!lua name=l\nredis.register_function('f', function() {script} end)");
    for server in [Server::start(), server_with_setfenv()] {
        let mut client = server.client();
        assert_eq!(client.call(&["FUNCTION", "LOAD", &library]), bulk("l"));
        for reply in [eval(&mut client, &script), client.call(&["FCALL", "f", "0"])] {
            let [Reply::Int(tables), outcomes @ ..] = reply.list() else { panic!("{reply:?}") };
            assert!(*tables >= 14, "only {tables} tables were found");
            assert_eq!(outcomes, [bulk(READ_ONLY)]);
        }
        let own = "local t = setmetatable({}, {__newindex = error}) table.insert(t, 'a') return t";
        assert_eq!(eval(&mut client, own), Reply::Array(vec![bulk("a")]));
    }
}

#[test]
fn sandbox_keeps_no_state_between_scripts() {
    let server = Server::start();
    let mut client = server.client();
    for script in [
        "rawset(_G, 'left', 1)",
        "loadstring('left = 1')()",
        "setmetatable(_G, {__index = {left = 1}})",
        "local _, t = pairs(redis) t.left = 1",
        "getmetatable(_G).__index = {left = 1}",
        "coroutine.wrap(function() left = 1 end)()",
    ] {
        assert_matches!(eval(&mut client, script), Reply::Error(_), "{script}");
    }
    assert_eq!(eval(&mut client, "return {rawget(_G, 'left'), redis.left}"), Reply::Array(vec![]));
    let gone = "local n = 0 for _, name in pairs({'dofile', 'loadfile', 'print', 'io', 'debug', 'require', \
                'getfenv', 'setfenv', 'newproxy'}) do if rawget(_G, name) ~= nil then n = n + 1 end end return n";
    assert_eq!(eval(&mut client, gone), Reply::Int(0));
}

#[test]
fn script_leaves_nothing_for_the_next_script() {
    let server = server_with_setfenv();
    let mut client = server.client();
    // The environment of the script itself, which stays in the cache.
    let own = "local found = rawget(getfenv(1), 'note') setfenv(1, {note = 'left'}) return {note, found}";
    for _ in 0..2 {
        assert_eq!(eval(&mut client, own), Reply::Array(vec![bulk("left")]));
    }
    // The environment of the main thread, which newly compiled code inherits.
    let set = "setfenv(0, {note = 'left'}) error(loadstring('return note')(), 0)";
    let get = "return getfenv(0) == _G and getfenv(loadstring('')) == _G";
    assert!(eval(&mut client, set).text().starts_with("ERR left"));
    assert_eq!(eval(&mut client, get), Reply::Int(1));
    let register = |name: &str, body: &str| format!("redis.register_function('{name}', function() {body} end)");
    let library = format!("#!lua name=l\n{} {}", register("set", set), register("get", get));
    assert_eq!(client.call(&["FUNCTION", "LOAD", &library]), bulk("l"));
    assert!(client.call(&["FCALL", "set", "0"]).text().starts_with("ERR left"));
    assert_eq!(client.call(&["FCALL", "get", "0"]), Reply::Int(1));
    // The environments of shared functions, named directly or by their stack level.
    let shared = format!(
        "{SHARED_VALUES}
         local changed = 0
         local function try(target) if pcall(setfenv, target, {{}}) then changed = changed + 1 end end
         for _, value in ipairs(shared_values()) do
           if type(value) == 'function' and value ~= shared_values then try(value) end
         end
         load(function() try(4) end)
         return changed"
    );
    assert_eq!(eval(&mut client, &shared), Reply::Int(0));
}

#[test]
fn getfenv_returns_the_protected_environment() {
    let server = server_with_setfenv();
    let mut client = server.client();
    let functions = "getfenv(coroutine.resume) == _G, getfenv(redis.replicate_commands) == _G, getfenv(type) == _G";
    assert_eq!(results(&mut client, functions), bulk("true true true"));
    // A callback has the sandbox's own functions below it on the stack.
    let levels = "local protected, other = 0, 0
                  local function count()
                    for level = 0, 20 do
                      local ok, env = pcall(getfenv, level)
                      if ok and env == _G then protected = protected + 1 elseif ok then other = other + 1 end
                    end
                  end
                  load(count) xpcall(count, error) xpcall(error, count)
                  return {other, protected > 15}";
    assert_eq!(eval(&mut client, levels), Reply::Array(vec![Reply::Int(0), Reply::Int(1)]));
    let own = "setfenv(loadstring('return a'), {a = 1})(), (function() setfenv(1, {a = 2}) return a end)()";
    assert_eq!(results(&mut client, own), bulk("1 2"));
}

/// The expected values are the replies of Redis 8.8.
#[test]
fn cjson_keeps_empty_arrays_with_a_metatable_that_no_script_can_change() {
    let server = Server::start();
    let mut client = server.client();
    let round_trip = "cjson.encode(cjson.decode('[[],{},[1]]'))";
    assert_eq!(
        results(&mut client, &format!("cjson.decode_array_with_array_mt(), {round_trip}")),
        bulk("false [{},{},[1]]")
    );
    assert_eq!(results(&mut client, "cjson.decode_array_with_array_mt(true)"), bulk("true"));
    assert_eq!(results(&mut client, round_trip), bulk("[[],{},[1]]"));
    for (statement, json) in [
        ("table.remove(t) table.remove(t)", "[]"),
        ("t.name = 1", "[1,2]"),
        ("t[50] = 1", "[1,2]"),
        ("t = setmetatable(cjson.decode('[]'), nil)", "{}"),
        ("t = setmetatable({}, getmetatable(t))", "[]"),
        ("t = setmetatable({}, {__is_cjson_array = true})", "[]"),
        ("t = setmetatable({}, {__is_cjson_array = false})", "{}"),
        ("t = getmetatable(t).__is_cjson_array", "true"),
        ("t = cjson.new().decode('[]')", "{}"),
    ] {
        let script = format!("local t = cjson.decode('[1,2]') {statement} return cjson.encode(t)");
        assert_eq!(eval(&mut client, &script), bulk(json), "{statement}");
    }
    for change in
        ["m.__is_cjson_array = false", "rawset(m, '__index', {})", "setmetatable(m, {})", "table.insert(m, 1)"]
    {
        let reply = eval(&mut client, &format!("local m = getmetatable(cjson.decode('[]')) {change}"));
        assert!(reply.text().contains(READ_ONLY), "{change}: {reply:?}");
    }
}

#[test]
fn sandbox_has_no_package_library() {
    let server = Server::start();
    for name in ["package", "require", "module"] {
        let reply = eval(&mut server.client(), &format!("return type({name})"));
        assert!(reply.text().contains("nonexistent global variable"), "{name}: {reply:?}");
    }
}
