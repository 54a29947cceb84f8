//! End-to-end tests of EVAL and SCRIPT: replies, effects on other clients and propagation to the AOF.
//!
//! The unit tests in `script` cover the internals of the engine.

use std::assert_matches;
use std::time::{Duration, Instant};

use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, error, status, wait_until};

#[track_caller]
pub fn eval(client: &mut Client, script: &str) -> Reply {
    client.call(&["EVAL", script, "1", "k", "a"])
}

#[test]
fn eval_converts_values_between_lua_and_resp() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(eval(&mut client, "return {KEYS[1], ARGV[1], 3.9, true, false}"), {
        Reply::Array(vec![bulk("k"), bulk("a"), Reply::Int(3), Reply::Int(1), Reply::Nil])
    });
    assert_eq!(eval(&mut client, "return redis.call('SET', KEYS[1], 1.5)"), status("OK"));
    assert_eq!(eval(&mut client, "return redis.call('GET', KEYS[1])"), bulk("1.5"));
    assert_eq!(eval(&mut client, "return redis.pcall('INCR', KEYS[1]).err"), {
        bulk("ERR value is not an integer or out of range")
    });
    assert_eq!(eval(&mut client, "return {err = 'MY text'}"), error("MY text"));
    // Nest deeply enough to overflow the native stack if the conversion were recursive.
    client.send(&["EVAL", "local t = {1} for i = 1, 2000 do t = {t} end return t", "0"]);
    client.send(&["EVAL", "local t = {} t[1] = t return t", "0"]);
    client.send(&["QUIT"]);
    let text = String::from_utf8(client.read_until_closed()).unwrap();
    let (first, second) = text.split_once(":1\r\n").unwrap();
    assert_eq!(first, "*1\r\n".repeat(2001));
    assert!(second.ends_with("-ERR reached lua stack limit\r\n+OK\r\n"));
}

/// Evaluates the Lua expressions in `code` and returns their values as one space-separated string.
#[track_caller]
pub fn results(client: &mut Client, code: &str) -> Reply {
    let join = "local function join(...) local t = {...} for i = 1, select('#', ...) do t[i] = tostring(t[i]) end \
                return table.concat(t, ' ') end";
    eval(client, &format!("{join} return join({code})"))
}

#[test]
fn lua_base_functions_can_read_but_not_modify_libraries() {
    let server = Server::start();
    let mut client = server.client();
    for (code, expected) in [
        ("(next(os)), next(os, 'clock'), next({7})", "clock nil 1 7"),
        ("select(2, pairs(os)) == os, (pairs(os)(os)), pairs({})({7})", "true clock 1 7"),
        ("rawget(os, 'clock') == os.clock, rawset({}, '__gc', 2).__gc", "true 2"),
        ("getmetatable(os), getmetatable({}), getmetatable(setmetatable({}, {__metatable = 1}))", "nil nil 1"),
        ("pcall(rawset, os, 'a', 1)", "false Attempt to modify a readonly table"),
        ("pcall(setmetatable, _G, nil)", "false Attempt to modify a readonly table"),
        (
            "pcall(setmetatable, setmetatable({}, {__metatable = false}), {})",
            "false cannot change a protected metatable",
        ),
        ("pcall(setmetatable, {})", "false bad argument #2 to '?' (nil or table expected)"),
        ("pcall(pairs)", "false bad argument #1 to '?' (table expected, got no value)"),
        ("pcall(select, 1, 2, nil)", "true 2 nil"),
        ("select(2, pcall(error, {err = true})).err, pcall(error, {err = 'a'})", "true false a"),
    ] {
        assert_eq!(results(&mut client, code), bulk(expected), "{code}");
    }
}

#[test]
fn lua_helper_functions_validate_arguments() {
    let server = Server::start();
    let mut client = server.client();
    for (code, expected) in [
        ("redis.status_reply('a').ok, redis.status_reply(1).err", "a ERR wrong number or type of arguments"),
        (r"redis.error_reply('-a\r\n').err, redis.error_reply('MY b').err", "ERR a MY b"),
        (
            "redis.sha1hex(12) == redis.sha1hex('12'), redis.sha1hex({})",
            "true da39a3ee5e6b4b0d3255bfef95601890afd80709",
        ),
        ("(pcall(redis.setresp, 2.5))", "true"),
        ("pcall(redis.setresp, 4)", "false ERR RESP version must be 2 or 3."),
        ("pcall(redis.log, 4, 'a')", "false ERR Invalid debug level."),
        ("(pcall(redis.acl_check_cmd, {})), redis.acl_check_cmd('get', 1)", "false true"),
        ("math.randomseed(0), math.random(100), math.random('11', 20.5)", "nil 18 18"),
        ("pcall(math.random, 2, 1)", "false bad argument #2 to '?' (interval is empty)"),
    ] {
        assert_eq!(results(&mut client, code), bulk(expected), "{code}");
    }
}

#[test]
fn script_errors_include_sha_and_line_number() {
    let server = Server::start();
    let mut client = server.client();
    let location = |sha: &str, line: u32| format!(" script: {sha}, on @user_script:{line}.");
    for (script, text, line) in [
        ("return redis.call('NOSUCH')", "ERR Unknown Redis command called from script", 1),
        ("return foo", "ERR user_script:1: Script attempted to access nonexistent global variable 'foo'", 1),
        ("local t = {false, false}\ntable.sort(t)", "ERR attempt to compare two boolean values", 2),
        ("table.sort({setmetatable({}, {}), setmetatable({}, {})})", "ERR attempt to compare two table values", 1),
        ("x = 1", "ERR user_script:1: Attempt to modify a readonly table", 1),
        ("redis.call = 1", "ERR user_script:1: Attempt to modify a readonly table", 1),
        ("string.upper = 1", "ERR user_script:1: Attempt to modify a readonly table", 1),
        ("getmetatable('').__index.x = 1", "ERR user_script:1: Attempt to modify a readonly table", 1),
        ("\n\nerror('boom')", "ERR user_script:3: boom", 3),
        ("error({err = 'MY own'})", "MY own", 1),
        ("return math.random(0)", "ERR user_script:1: bad argument #1 to 'random' (interval is empty)", 1),
        ("for a in pairs(nil) do end", "ERR user_script:1: bad argument #1 to 'pairs' (table expected, got nil)", 1),
    ] {
        let sha = client.call(&["SCRIPT", "LOAD", script]).text();
        assert_eq!(eval(&mut client, script), error(&format!("{text}{}", location(&sha, line))), "{script}");
    }
    let compile = "ERR Error compiling script (new function): user_script:1: '=' expected near '+'";
    assert_eq!(eval(&mut client, "x+"), error(compile));
    assert_eq!(eval(&mut client, "\u{1b}Lua"), client.call(&["SCRIPT", "LOAD", "\u{1b}Lua"]));
    assert_eq!(eval(&mut client, "return loadstring(string.dump(function() end))"), Reply::Nil);
}

#[test]
fn evalsha_finds_script_until_script_flush() {
    let server = Server::start();
    let mut client = server.client();
    let sha = client.call(&["SCRIPT", "LOAD", "return 7"]).text();
    assert_eq!(sha.len(), 40);
    assert_eq!(client.call(&["EVALSHA", &sha.to_ascii_uppercase(), "0"]), Reply::Int(7));
    assert_eq!(client.call(&["SCRIPT", "EXISTS", &sha, "x"]), Reply::Array(vec![Reply::Int(1), Reply::Int(0)]));
    assert_eq!(client.call(&["SCRIPT", "FLUSH", "ASYNC"]), status("OK"));
    let unknown = error("NOSCRIPT No matching script. Please use EVAL.");
    assert_eq!(client.call(&["EVALSHA", &sha, "0"]), unknown);
    assert_eq!(client.call(&["SCRIPT", "KILL"]), error("NOTBUSY No scripts in execution right now."));
}

/// Matches Redis 7.4 and later.
#[test]
fn eval_cache_keeps_500_most_recently_used_scripts() {
    let server = Server::start();
    let mut client = server.client();
    let loaded = client.call(&["SCRIPT", "LOAD", "return 'loaded'"]).text();
    let library = "#!lua name=l\nredis.register_function('f', function() return 'function' end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), bulk("l"));
    let sent = |i: usize| vec!["EVAL".to_owned(), format!("return {i}"), "0".to_owned()];
    let send = |client: &mut Client, which: std::ops::Range<usize>| {
        client.send_raw(&which.clone().flat_map(|i| encode_request(&sent(i))).collect::<Vec<u8>>());
        which.for_each(|i| assert_eq!(client.reply(), Reply::Int(i as i64)));
    };
    send(&mut client, 0..500);
    assert_eq!((client.info("number_of_cached_scripts"), client.info("evicted_scripts")), ("501".into(), "0".into()));
    let digest = |client: &mut Client, i: usize| {
        client.call(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", &format!("return {i}")]).text()
    };
    // Caching the script that computes the SHA1 digests evicts the oldest EVAL script from the script cache.
    let digests = [1, 2].map(|i| digest(&mut client, i));
    assert_eq!(client.call(&["EVALSHA", &digests[0], "0"]), Reply::Int(1));
    send(&mut client, 1000..1001);
    let known = client.call(&["SCRIPT", "EXISTS", &loaded, &digests[0], &digests[1]]);
    assert_eq!(known, Reply::Array(vec![Reply::Int(1), Reply::Int(1), Reply::Int(0)]));
    assert_eq!((client.info("number_of_cached_scripts"), client.info("evicted_scripts")), ("501".into(), "2".into()));
    assert_eq!(client.call(&["FCALL", "f", "0"]), bulk("function"));
}

/// Redis before 7.0 writes a script to the AOF once with EVAL and afterwards with EVALSHA, so loading must keep every
/// script.
#[test]
fn scripts_are_not_evicted_during_aof_load() {
    let dir = TempDir::new();
    let scripts = (0..501).map(|i| format!("return redis.call('INCRBY', KEYS[1], {i})"));
    let mut file: Vec<u8> = scripts.flat_map(|script| encode_request(&["EVAL", &script, "1", "sum"])).collect();
    // The SHA1 of the first script.
    file.extend(encode_request(&["EVALSHA", "d7ab65dff4bcfd0e4dba6d73bc020ecf16e9ec9c", "1", "again"]));
    std::fs::write(dir.join("appendonly.aof"), file).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\n");
    let mut client = server.client();
    wait_until("the file to be loaded", || client.info("loading") == "0");
    assert_eq!(client.call(&["MGET", "sum", "again"]), Reply::Array(vec![bulk("125250"), bulk("0")]));
}

/// Matches Redis 7.2 and later. In 7.0.15, keys do not expire during a transaction or script either, but TIME advances.
#[test]
fn clock_is_frozen_during_transaction_and_script() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let mut client = server.client();
    let same = "local a = redis.call('TIME') for i = 1, 1000000 do end local b = redis.call('TIME') \
                return a[1] == b[1] and a[2] == b[2]";
    // TIME advances once a script has run for 100 ms, so a run that the machine delayed for that long shows nothing.
    let mut reply = Reply::Nil;
    wait_until("a run of less than 90 ms", || {
        let began = Instant::now();
        reply = client.call(&["EVAL", same, "0"]);
        began.elapsed() < Duration::from_millis(90)
    });
    assert_eq!(reply, Reply::Int(1));
    let before = client.call(&["TIME"]);
    // Send everything in one write, so that the last EXISTS runs in the same event loop iteration.
    client.send_raw(
        b"MULTI\r\nSET k v PX 40\r\nEXISTS k\r\nTIME\r\nDEBUG SLEEP 0.08\r\nEXISTS k\r\nTIME\r\nEXEC\r\nEXISTS k\r\n",
    );
    (0..7).for_each(|_| _ = client.reply());
    let exec_reply = client.reply();
    let [_, first, time, _, second, later] = exec_reply.list() else { panic!("{exec_reply:?}") };
    assert_eq!((first, second), (&Reply::Int(1), &Reply::Int(1)));
    assert_eq!(time, later);
    // The clock advances after EXEC, even for a command in the same event loop iteration.
    assert_eq!(client.reply(), Reply::Int(0));
    let us =
        |time: &Reply| time.list().iter().map(Reply::text).fold(0, |us, n| us * 1_000_000 + n.parse::<i64>().unwrap());
    assert!(us(&before) <= us(time) && us(time) <= us(&client.call(&["TIME"])));
}

/// TIME must eventually advance in a slow script, because some scripts busy-wait by polling it.
#[test]
fn time_passes_in_a_slow_script() {
    let server = Server::start();
    let script = "local began = redis.call('TIME')[1] while redis.call('TIME')[1] == began do end return 1";
    assert_eq!(server.client().call(&["EVAL", script, "0"]), Reply::Int(1));
}

#[test]
fn script_flags_and_eval_ro_restrict_writes() {
    let server = Server::start();
    let mut client = server.client();
    let reads = "#!lua flags=no-writes\nreturn redis.call('SET', KEYS[1], 1)";
    let Reply::Error(text) = eval(&mut client, reads) else { panic!("the write was not rejected") };
    assert!(text.starts_with("ERR Write commands are not allowed from read-only scripts. script: "), "{text}");
    assert!(text.ends_with("on @user_script:2."), "{text}");
    let refused = error("ERR Can not execute a script with write flag using *_ro command.");
    assert_eq!(client.call(&["EVAL_RO", "#!lua\nreturn 1", "0"]), refused);
    assert_eq!(client.call(&["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "k"]), Reply::Nil);
}

#[test]
fn a_busy_script_can_be_killed_until_it_writes() {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 20\n");
    let (mut slow, mut other) = (server.client(), server.client());
    let busy = error("BUSY Redis is busy running a script. Wait, or stop it with SCRIPT KILL or SHUTDOWN NOSAVE.");
    // The script is killed even though it catches errors with `pcall`.
    slow.send(&["EVAL", "while true do pcall(function() while true do end end) end", "0"]);
    wait_until("the script to be slow", || other.call(&["PING"]) == busy);
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
    let Reply::Error(text) = slow.reply() else { panic!("the script ended without an error") };
    assert!(text.contains("Script killed by user with SCRIPT KILL."), "{text}");
    wait_until("the server to serve again", || other.call(&["PING"]) == status("PONG"));
    slow.send(&["EVAL", "while true do pcall(redis.call, 'GET', 'k') end", "0"]);
    wait_until("the script to be slow", || other.call(&["PING"]) == busy);
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
    let Reply::Error(text) = slow.reply() else { panic!("the script ended without an error") };
    assert!(text.contains("Script killed by user with SCRIPT KILL."), "{text}");
    slow.send(&["EVAL", "redis.call('SET', 'k', 1) while true do end", "0"]);
    wait_until("the script to be slow", || other.call(&["PING"]) == busy);
    let Reply::Error(text) = other.call(&["SCRIPT", "KILL"]) else { panic!("SCRIPT KILL succeeded after a write") };
    assert!(text.starts_with("UNKILLABLE "), "{text}");
    assert_eq!(other.call(&["SHUTDOWN"]), busy);
    other.send(&["SHUTDOWN", "NOSAVE"]);
    let mut server = server;
    assert_eq!(server.wait(), Some(0));
}

/// In each of these scripts, a single call or a few VM instructions run for seconds or far longer.
#[test]
#[ignore = "slow"]
fn script_kill_interrupts_long_running_library_calls() {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 20\n");
    let (mut slow, mut other) = (server.client(), server.client());
    let busy = error("BUSY Redis is busy running a script. Wait, or stop it with SCRIPT KILL or SHUTDOWN NOSAVE.");
    for script in [
        "return string.find(string.rep('a', 100), string.rep('a?', 100) .. string.rep('a', 101))",
        "return coroutine.wrap(function() return string.rep('a', 100000):gsub('.-.-.-b', '') end)()",
        "local t = {} for i = 1, 200000 do t[i] = i end while true do table.insert(t, 1, table.remove(t)) end",
        "local s = string.rep('x', 30000000) while true do local t = s .. 'y' end",
        "local s = string.rep('x', 30000000) while true do pcall(redis.sha1hex, s) end",
        "local s = string.rep('x = 1 ', 1000000) while true do loadstring(s) end",
        "local s = string.rep('[1,2],', 1000000) while true do pcall(cjson.decode, '[' .. s .. '1]') end",
        "local t = {} for i = 1, 300000 do t[i] = i end while true do cmsgpack.pack(t) cjson.encode(t) end",
        "local s = string.rep('x', 10000000) while true do struct.unpack(s, s) end",
        "local s = string.rep(' ', 10000000) while true do struct.pack(s) end",
        "local s = 'i' .. string.rep('0', 10000000) while true do struct.size(s) end",
        "local s = string.rep('x', 30000000) while true do pcall(struct.unpack, 's', s) end",
        "local s = string.rep('0', 10000000) while true do bit.bor(1, s) end",
        "local s = string.rep('\\n', 10000000) while true do redis.error_reply(s) end",
        "return pcall(pcall, function() while true do end end)",
        "local function f() while true do end end while true do xpcall(f, f) end",
    ] {
        slow.send(&["EVAL", script, "0"]);
        wait_until("the script to be slow", || other.call(&["PING"]) == busy);
        assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"), "{script}");
        let Reply::Error(text) = slow.reply() else { panic!("the script ended without an error: {script}") };
        assert!(text.contains("Script killed by user with SCRIPT KILL."), "{text}");
        wait_until("the server to serve again", || other.call(&["PING"]) == status("PONG"));
    }
}

#[test]
fn script_effects_are_written_to_aof_as_one_transaction() {
    let config = "save \"\"\nappendonly yes\nappendfsync always\nauto-aof-rewrite-percentage 0\n";
    let mut server = Server::with_config(config);
    let mut client = server.client();
    let script = "redis.call('SET', 'a', 1) redis.call('INCR', 'a') redis.set_repl(redis.REPL_NONE) \
                  redis.call('SET', 'b', 1) redis.set_repl(redis.REPL_ALL) return redis.call('SET', 'c', 1)";
    assert_eq!(client.call(&["EVAL", script, "0"]), status("OK"));
    assert_eq!(client.call(&["EVAL", "return redis.call('SET', 'd', 1)", "0"]), status("OK"));
    assert_eq!(client.call(&["EVAL", "return redis.call('GET', 'd')", "0"]), bulk("1"));
    server.stop();
    let dir: TempDir = server.into_dir();
    let mut names = std::fs::read_dir(dir.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let incr_file = names.find(|path| path.to_str().unwrap().ends_with(".incr.aof")).unwrap();
    let text = std::fs::read_to_string(incr_file).unwrap();
    let words: Vec<&str> =
        text.split("\r\n").filter(|word| !word.starts_with(['*', '$']) && !word.is_empty()).collect();
    let expected = "SELECT 0 MULTI SET a 1 INCR a SET c 1 EXEC SET d 1";
    assert_eq!(words.join(" "), expected);
}

/// Each Lua value held by Rust occupies one of about 8,000 reference slots in the mlua crate, which panics when the
/// slots run out.
#[test]
#[ignore = "slow"]
fn scripts_with_very_many_values_do_not_crash_server() {
    let server = Server::start();
    let mut client = server.client();
    let list = |n: usize| format!("local t = {{}} for i = 1, {n} do t[i] = 'v' .. i end ");
    let push = list(7997) + "return redis.call('rpush', 'l', unpack(t, 1, 7996))";
    assert_eq!(eval(&mut client, &push), Reply::Int(7996));
    let all = list(7999) + "t[1] = 'rpush' t[2] = 'm' return redis.call(unpack(t))";
    assert_eq!(eval(&mut client, &all), Reply::Int(7997));
    let Reply::Error(text) = eval(&mut client, &(list(8000) + "return redis.call(unpack(t))")) else { panic!() };
    assert!(text.starts_with("ERR user_script:1: too many results to unpack script: "), "{text}");
    let ignored = list(7900) + "return {redis.sha1hex(unpack(t)), 1}";
    assert_matches!(eval(&mut client, &ignored), Reply::Error(_));
    for (kind, per) in [("map", 2), ("set", 1)] {
        let made = format!("local t = {{}} for i = 1, 20000 do t['v' .. i] = 'x' end return {{{kind} = t}}");
        let Reply::Array(values) = eval(&mut client, &made) else { panic!("{kind}") };
        assert_eq!(values.len(), 20_000 * per, "{kind}");
    }
    let Reply::Array(values) = eval(&mut client, &(list(100_000) + "return t")) else { panic!("no array") };
    assert_eq!((values.len(), &values[99_999]), (100_000, &bulk("v100000")));
    let keys = list(20_000)
        + "local n = 0 for i = 1, 20000, 4000 do \
               n = n + #redis.call('mget', unpack(t, i, i + 3999)) end return n";
    assert_eq!(eval(&mut client, &keys), Reply::Int(20_000));
    assert_eq!(eval(&mut client, "return #redis.call('lrange', 'l', 0, -1)"), Reply::Int(7996));
    for (code, answer) in [
        ("return #cjson.decode('[' .. ('\"a\",'):rep(99999) .. '1]')", Reply::Int(100_000)),
        ("return #cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))", Reply::Int(2000)),
        ("return select('#', cmsgpack.unpack(('\\161a'):rep(6000)))", Reply::Int(6000)),
        ("local n = 0 local function f() n = n + 1 pcall(f) end f() return n > 100", Reply::Int(1)),
        (
            "local function f(n, ...) if n == 0 then return redis.debug(...) end \
             return f(n - 1, 'a', 'b', 'c', ...) end return f(3000)",
            Reply::Nil,
        ),
    ] {
        assert_eq!(eval(&mut client, code), answer, "{code}");
    }
    for code in [
        "cjson.encode_max_depth(100000) local t = {} for i = 1, 50000 do t = {t} end return cjson.encode(t)",
        "cjson.encode_max_depth(100000) local t = {} for i = 1, 50000 do t = {a = t} end return cjson.encode(t)",
        "cjson.decode_max_depth(100000) return cjson.decode(('['):rep(50000))",
        "return cmsgpack.unpack(('\\161a'):rep(100000))",
        "return cmsgpack.unpack(('\\145'):rep(100000))",
        "return struct.unpack(('s'):rep(9000), ('a\\0'):rep(9000))",
        // The arguments total more than 4 GB, although they share one 32 MB string in Lua.
        "local s, t = string.rep('x', 2^25), {} for i = 1, 130 do t[i] = s end return redis.call('DEL', unpack(t))",
    ] {
        assert_matches!(eval(&mut client, code), Reply::Error(_), "{code}");
        assert_eq!(client.call(&["PING"]), status("PONG"), "{code}");
    }
}

/// The nesting limit is exactly that of Redis 7.0.15.
#[test]
fn script_reply_depth_is_limited_by_lua_stack_size() {
    let server = Server::start();
    let mut client = server.client();
    for (inner, n, deep) in
        [("t", 7993, false), ("t", 7994, true), ("map = {a = t}", 2664, false), ("map = {a = t}", 2665, true)]
    {
        client.send(&["EVAL", &format!("local t = {{1}} for i = 1, {n} do t = {{{inner}}} end return t"), "0"]);
        client.send(&["QUIT"]);
        let text = String::from_utf8(client.read_until_closed()).unwrap();
        assert_eq!(text.ends_with("-ERR reached lua stack limit\r\n+OK\r\n"), deep, "{inner} {n}");
        assert_eq!(text.ends_with(":1\r\n+OK\r\n"), !deep, "{inner} {n}");
        client = server.client();
    }
}

/// Uncollected Lua garbage must not cause evictions: it is eventually freed, whereas evicted keys are lost for good.
#[test]
fn lua_garbage_does_not_trigger_eviction() {
    let server = Server::with_config("save \"\"\nmaxmemory 30mb\nmaxmemory-policy allkeys-lru\n");
    let mut client = server.client();
    eval(&mut client, "for i = 1, 1000 do redis.call('SET', i, string.rep('x', 10000)) end");
    let garbage_script =
        "local t = {} for i = 1, 40 do t[i] = string.rep('x', 1000000) .. i end return redis.call('SET', 'k', #t)";
    for _ in 0..3 {
        assert_eq!(eval(&mut client, garbage_script), status("OK"));
        assert_eq!(client.call(&["SET", "other", "1"]), status("OK"));
    }
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1002));
    assert_eq!(client.info("evicted_keys"), "0");
}

/// Each Lua state keeps up to 512 KiB of freed blocks for reuse.
#[test]
fn freed_lua_blocks_do_not_count_toward_maxmemory() {
    let body = "local t = {} for i = 1, 5000 do t[i] = {'a' .. i} end t = nil collectgarbage() return 1";
    let library = format!("#!lua name=garbage\nredis.register_function('garbage', function() {body} end)");
    for request in [["EVAL", body, "0"], ["FCALL", "garbage", "0"]] {
        let server = Server::start();
        let mut client = server.client();
        assert_eq!(client.call(&["FUNCTION", "LOAD", &library]), bulk("garbage"));
        assert_eq!(eval(&mut client, "return redis.call('SET', 'k', 1)"), status("OK"));
        // The first INFO allocates memory that stays in use.
        client.info("used_memory");
        let limit = client.info("used_memory").parse::<usize>().unwrap() + 300 * 1024;
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]), status("OK"));
        assert_eq!(client.call(&request), Reply::Int(1));
        assert_eq!(client.call(&["SET", "k", "2"]), status("OK"), "{}", request[0]);
    }
}

#[test]
fn sha1hex_and_log_convert_numbers_as_tostring_does() {
    let server = Server::start();
    let mut client = server.client();
    for (number, text) in [("0.1", "0.1"), ("1700000000123456", "1.7000000001235e+15")] {
        let digest = eval(&mut client, &format!("redis.log(3, 'number', {number}) return redis.sha1hex({number})"));
        assert_eq!(digest, eval(&mut client, &format!("return redis.sha1hex('{text}')")));
        assert!(server.log().contains(&format!("number {text}\n")), "{number}");
    }
}

#[test]
fn script_show_returns_the_source_of_a_cached_script() {
    let server = Server::start();
    let mut client = server.client();
    let source = "#!lua flags=no-writes\nreturn 1";
    let digest = client.call(&["SCRIPT", "LOAD", source]).text();
    assert_eq!(client.call(&["SCRIPT", "SHOW", &digest]).text(), source);
    client.call(&["SCRIPT", "FLUSH"]);
    assert_eq!(client.call(&["SCRIPT", "SHOW", &digest]).text(), "NOSCRIPT No matching script.");
}
