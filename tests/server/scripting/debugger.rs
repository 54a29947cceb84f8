//! The Lua debugger, through the protocol that `redis-cli --ldb` uses.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

const SCRIPT: &str = "local a = 1
local function f(n)
  local inner = n * 2
  return inner
end
local b = f(a)
redis.debug('seen', b, {1, x = 'y'})
redis.breakpoint()
redis.call('set', KEYS[1], b)
return {a, b}";

fn start_session(server: &Server, mode: &str) -> Client {
    let mut client = server.client();
    assert_eq!(client.call(&["SCRIPT", "DEBUG", mode]), status("OK"));
    assert_eq!(
        lines(client.call(&["EVAL", SCRIPT, "1", "k"])),
        "* Stopped at 1, stop reason = step over\n-> 1   local a = 1"
    );
    client
}

fn lines(reply: Reply) -> String {
    reply.list().iter().map(Reply::text).collect::<Vec<_>>().join("\n")
}

#[test]
fn sync_session_steps_through_a_script() {
    let server = Server::start();
    let mut client = start_session(&server, "sync");
    let mut call = |request: &str| lines(client.call(&request.split(' ').collect::<Vec<_>>()));
    assert_eq!(call("s"), "* Stopped at 5, stop reason = step over\n-> 5   end");
    assert_eq!(call("n"), "* Stopped at 6, stop reason = step over\n-> 6   local b = f(a)");
    assert_eq!(call("step"), "* Stopped at 3, stop reason = step over\n-> 3     local inner = n * 2");
    assert_eq!(call("print"), "<value> n = 1");
    assert_eq!(call("p a"), "<value> 1");
    assert_eq!(call("p KEYS"), "<value> {\"k\"}");
    assert_eq!(call("p nothing"), "No such variable.");
    assert_eq!(call("trace"), "In f:\n-> 3     local inner = n * 2\nFrom top level:\n   6   local b = f(a)");
    assert_eq!(call("list 2 1"), "   1   local a = 1\n   2   local function f(n)\n-> 3     local inner = n * 2");
    assert_eq!(call("b 10"), "   9   redis.call('set', KEYS[1], b)\n  #10  return {a, b}");
    assert_eq!(call("b 11 x"), "Wrong line number.\nInvalid argument:'x'");
    assert_eq!(
        call("c"),
        "<debug> line 7: \"seen\", 2, {[1]=1; [\"x\"]=\"y\"}\n* Stopped at 9, stop reason = redis.breakpoint() called\n-> \
         9   redis.call('set', KEYS[1], b)"
    );
    assert_eq!(
        call("s"),
        "<redis> set k 2\n<reply> \"+OK\"\n* Stopped at 10, stop reason = break point\n->#10  return {a, b}"
    );
    assert_eq!(call("eval 1 + #KEYS"), "<retval> 2");
    assert_eq!(call("eval a"), "<error> ldb_eval:1: Script attempted to access nonexistent global variable 'a'");
    assert_eq!(call("redis get k"), "<redis> get k\n<reply> \"2\"");
    assert_eq!(call("redis nosuch"), "<redis> nosuch\n<error> Unknown Redis command called from script");
    assert_eq!(call("nosuch"), "<error> Unknown Redis Lua debugger command or wrong number of arguments.");
    assert_eq!(call("c"), "<endsession>");
    assert_eq!(client.reply(), Reply::Array(vec![Reply::Int(1), Reply::Int(2)]));
    assert_eq!(client.read_until_closed(), b"");
    // In the debugger's SYNC mode, the script's writes are kept.
    assert_eq!(server.client().call(&["GET", "k"]), bulk("2"));
}

#[test]
fn long_values_are_truncated_with_a_single_hint() {
    let server = Server::start();
    let mut client = start_session(&server, "sync");
    assert_eq!(lines(client.call(&["print"])), "No local variables in the current context.");
    let mut eval = || lines(client.call(&["eval", "string.rep('x', 300)"]));
    let (first, second) = (eval(), eval());
    assert_eq!(second, format!("<retval> \"{} ...", "x".repeat(246)));
    assert!(first.starts_with(&format!("{second}\n<hint> ")), "{first}");
}

#[test]
fn forked_session_discards_its_writes_and_does_not_block_other_clients() {
    let server = Server::start();
    let mut client = start_session(&server, "yes");
    let mut other = server.client();
    assert_eq!(client.call(&["redis", "set", "k", "7"]).list().len(), 2);
    assert_eq!(other.call(&["GET", "k"]), Reply::Nil);
    assert_eq!(lines(client.call(&["abort"])), "<endsession>");
    let aborted = client.reply().text();
    assert!(aborted.starts_with("ERR script aborted for user request script: "), "{aborted}");
    assert!(aborted.ends_with(", on @user_script:1."), "{aborted}");
    assert_eq!(client.read_until_closed(), b"");
    assert_eq!(other.call(&["GET", "k"]), Reply::Nil);
    // The child that was forked for the debugging session must not remain as a zombie.
    let children = format!("/proc/{0}/task/{0}/children", server.pid());
    wait_until("the child to be reaped", || std::fs::read_to_string(&children).unwrap().trim().is_empty());
}

/// Redis 7.0.15 differs: there, MIGRATE really moves the key even in a forked debugging session.
#[test]
fn forked_session_has_no_external_side_effects() {
    let (server, target) = (Server::with_config("save \"\"\nenable-debug-command yes\n"), Server::start());
    let mut other = server.client();
    other.call(&["SET", "k", "1"]);
    other.call(&["DEBUG", "SET-DISABLE-DENY-SCRIPTS", "1"]);
    let mut listener = server.client();
    listener.call(&["SUBSCRIBE", "c"]);
    let mut client = start_session(&server, "yes");
    let port = target.port.to_string();
    let output = lines(client.call(&["redis", "migrate", "127.0.0.1", &port, "k", "0", "1000"]));
    assert!(output.contains("<error> -ERR MIGRATE is not allowed in a forked"), "{output}");
    assert_eq!(target.client().call(&["EXISTS", "k"]), Reply::Int(0));
    let output = lines(client.call(&["redis", "save"]));
    assert!(output.contains("<error> This Redis command is not allowed from script"), "{output}");
    assert!(!server.dir().join("dump.rdb").exists());
    client.call(&["redis", "publish", "c", "of the child"]);
    client.call(&["abort"]);
    client.read_until_closed();
    other.call(&["PUBLISH", "c", "of the server"]);
    assert_eq!(listener.reply().list()[2], bulk("of the server"));
    assert_eq!(other.call(&["GET", "k"]), bulk("1"));
}

#[test]
fn script_runs_to_completion_when_the_client_disconnects() {
    let server = Server::start();
    drop(start_session(&server, "sync"));
    wait_until("the script to have written", || server.client().call(&["GET", "k"]) == bulk("2"));
}

#[test]
fn compile_error_ends_the_session_and_debug_calls_need_a_session() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.call(&["EVAL", "redis.debug(1) return redis.breakpoint()", "0"]), Reply::Nil);
    client.call(&["SCRIPT", "DEBUG", "YES"]);
    assert_eq!(client.call(&["SCRIPT", "DEBUG", "NO"]), status("OK"));
    assert_eq!(client.call(&["EVAL", "return 5", "0"]), Reply::Int(5));
    assert_eq!(client.call(&["SCRIPT", "DEBUG", "MAYBE"]), error("ERR Use SCRIPT DEBUG YES/SYNC/NO"));
    client.call(&["SCRIPT", "DEBUG", "SYNC"]);
    assert_eq!(client.call(&["EVALSHA", "x", "0"]), error("ERR Please use EVAL instead of EVALSHA for debugging"));
    assert_eq!(lines(client.call(&["EVAL", "return (", "0"])), "<endsession>");
    assert!(client.reply().text().starts_with("ERR Error compiling script"));
    assert_eq!(client.read_until_closed(), b"");
}
