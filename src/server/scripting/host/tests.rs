//! Tests of `ScriptHost`. A script is simulated by a list of requests, run on a full server without listening sockets.

use std::io::{Read, Write};

use mio::net::UnixStream;
use redstart_base::resp::Argv;
use redstart_os::sys::clock::Clock;
use redstart_store::call::effects::Targets;
use redstart_store::call::{Class, ClientIndex, DbId};
use redstart_store::config::{Config, MasterAddr, Mode};

use super::*;
use crate::client::Flags as ClientFlags;
use crate::exec::execution_unit::Deferred;
use crate::exec::propagate::{Feed, Wrap};
use crate::startup;

const FIRST: ClientIndex = ClientIndex(0);

/// Returns a server and the peer ends of two connections. The first client runs the scripts.
fn server() -> (Box<Server>, [UnixStream; 2]) {
    let mut srv = startup::build(&[], Config::default(), None, Clock::new(), Mode::Server).unwrap();
    let far = [0, 1].map(|_| {
        let (near, far) = UnixStream::pair().unwrap();
        srv.admit(near.into());
        far
    });
    (srv, far)
}

/// Returns a placeholder for the command that starts the script, with no arguments.
fn eval() -> (ScriptKind, Args<'static>) {
    (ScriptKind::Script, Args::new(b"", &[]))
}

/// Runs the requests as one script. Returns their replies and the combined effects.
fn run(srv: &mut Server, permissions: ScriptPermissions, script: &[&str]) -> (Vec<String>, Effects) {
    let mut fx = Effects::default();
    let caller = srv.clients[FIRST].caller(FIRST);
    let replies = srv.host_script(eval(), caller, &mut fx, permissions, |host| {
        let reply = |line: &&str| {
            let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
            let mut reply = ReplyBuf::default();
            host.call(Args::of(&Argv::from_args(&words)), &mut reply);
            String::from_utf8(reply.bytes().to_vec()).unwrap()
        };
        script.iter().map(reply).collect()
    });
    (replies, fx)
}

#[test]
fn script_is_one_execution_unit() {
    let (mut srv, _far) = server();
    srv.exec.effect_mask.ops = true;
    srv.exec.effect_mask.touched = true;
    srv.exec.effect_mask.events = Class::STRING;
    let (replies, mut fx) =
        run(&mut srv, ScriptPermissions::default(), &["SET a 1", "INCR a", "SETEX b 10 x", "GET a"]);
    assert_eq!(replies, ["+OK\r\n", ":2\r\n", "+OK\r\n", "$1\r\n2\r\n"]);
    assert_eq!((fx.dirty, fx.touched.len(), fx.events.len(), fx.replicate), (3, 3, 3, Replicate::Rewritten));
    let mut stream = Vec::new();
    Feed::default().write(&fx.ops, Wrap::IfMultiple, Targets::AOF, |bytes| stream.extend_from_slice(bytes));
    let stream = String::from_utf8(stream).unwrap();
    let names = ["SELECT", "MULTI", "SET", "INCR", "SET", "EXEC"];
    let firsts = stream.split('*').skip(1).map(|request| request.split("\r\n").nth(2).unwrap());
    assert_eq!(firsts.collect::<Vec<_>>(), names);
    srv.drain_as(Wrap::IfMultiple, &mut fx);
    assert!(fx.is_quiet());
    assert_eq!(srv.exec.dirty, 3);
}

#[test]
fn script_commands_have_their_own_pre_execution_checks() {
    let (mut srv, _far) = server();
    let script = ["NOSUCH a", "GET", "SUBSCRIBE c", "EXEC", "GET a", "CLIENT ID"];
    let refused = "-ERR This Redis command is not allowed from script\r\n";
    let (replies, fx) = run(&mut srv, ScriptPermissions::default(), &script);
    assert_eq!(replies[0], "-ERR Unknown Redis command called from script\r\n");
    assert_eq!(replies[1], "-ERR Wrong number of args calling Redis command from script\r\n");
    assert_eq!(replies[2..], [refused, refused, "$-1\r\n", refused]);
    assert!(fx.is_quiet() && fx.dirty == 0);
    let rejected = |srv: &Server, name: &[u8]| srv.registry.entry(srv.registry.command(name).unwrap()).stats.rejected;
    assert_eq!((rejected(&srv, b"get"), rejected(&srv, b"subscribe")), (1, 1));
    srv.script_run.allow_noscript = true;
    assert_eq!(run(&mut srv, ScriptPermissions::default(), &["CLIENT ID"]).0, [":1\r\n"]);
    let reader = ScriptPermissions { read_only: true, ..ScriptPermissions::default() };
    let (replies, _) = run(&mut srv, reader, &["SET a 1", "PUBLISH c m", "EXISTS a"]);
    let refused = "-ERR Write commands are not allowed from read-only scripts.\r\n";
    assert_eq!(replies, [refused, refused, ":0\r\n"]);
}

#[test]
fn script_oom_check_applies_only_before_the_first_write() {
    let (mut srv, _far) = server();
    srv.exec.set_flag(SlowPathFlags::MEMORY, true);
    srv.evict.out_of_memory = true;
    let oom = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    assert_eq!(
        run(&mut srv, ScriptPermissions::default(), &["SET a 1", "DEL a", "SET a 1"]).0,
        [oom, ":0\r\n", "+OK\r\n"]
    );
    let any = ScriptPermissions { allow_oom: true, ..ScriptPermissions::default() };
    assert_eq!(run(&mut srv, any, &["SET a 2"]).0, ["+OK\r\n"]);
}

#[test]
fn script_never_blocks_and_select_does_not_affect_the_caller() {
    let (mut srv, _far) = server();
    let waiting = [
        ("BLPOP list 0", "*-1\r\n"),
        ("BRPOP list 0", "*-1\r\n"),
        ("BLMPOP 0 1 list LEFT", "*-1\r\n"),
        ("BLMOVE a b LEFT LEFT 0", "$-1\r\n"),
        ("BRPOPLPUSH a b 0", "$-1\r\n"),
        ("BZPOPMIN z 0", "*-1\r\n"),
        ("BZPOPMAX z 0", "*-1\r\n"),
        ("XREAD BLOCK 0 STREAMS s $", "*-1\r\n"),
        ("XGROUP CREATE s g $ MKSTREAM", "+OK\r\n"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "*-1\r\n"),
        ("WAIT 1 0", ":0\r\n"),
        ("WAITAOF 0 1 0", "*2\r\n:0\r\n:0\r\n"),
    ];
    let (replies, fx) = run(&mut srv, ScriptPermissions::default(), &waiting.map(|(request, _)| request));
    assert_eq!(replies, waiting.map(|(_, reply)| reply));
    assert!(fx.block.is_none());
    let script = ["SELECT 3", "SET k v", "SELECT 99", "GET k"];
    let (replies, _) = run(&mut srv, ScriptPermissions::default(), &script);
    assert_eq!(replies[3], "$1\r\nv\r\n");
    assert!(!srv.clients[FIRST].flags.contains(ClientFlags::BLOCKED));
    assert_eq!((srv.clients[FIRST].db, srv.ks.db(DbId(3)).entries.len()), (DbId(0), 1));
}

#[test]
fn script_error_keeps_earlier_writes() {
    let (mut srv, _far) = server();
    let (replies, fx) = run(&mut srv, ScriptPermissions::default(), &["SET a x", "INCR a", "APPEND a y"]);
    assert_eq!(replies[1], "-ERR value is not an integer or out of range\r\n");
    assert_eq!((replies[2].as_str(), fx.dirty), (":2\r\n", 2));
}

#[test]
fn slow_script_serves_other_clients() {
    let (mut srv, mut far) = server();
    far[0].write_all(b"PING\r\n").unwrap();
    far[1].write_all(b"GET a\r\nDISCARD\r\n").unwrap();
    let caller = srv.clients[FIRST].caller(FIRST);
    let mut fx = Effects::default();
    srv.config.busy_reply_threshold = 1;
    let reply = srv.take_reply(FIRST);
    srv.exec.open_unit(&mut srv.clock);
    let verdict = srv.host_script(eval(), caller, &mut fx, ScriptPermissions::default(), |host| {
        host.call(Args::of(&Argv::from_args(&[b"SET", b"a", b"1"])), &mut ReplyBuf::default());
        let (mut before, mut after) = (ReplyBuf::default(), ReplyBuf::default());
        host.call(Args::of(&Argv::from_args(&[b"TIME"])), &mut before);
        std::thread::sleep(std::time::Duration::from_millis(3));
        let verdict = host.on_tick();
        host.call(Args::of(&Argv::from_args(&[b"TIME"])), &mut after);
        assert_eq!(before.bytes(), after.bytes());
        verdict
    });
    srv.exec.close_unit(&mut srv.clock);
    assert_eq!((verdict, srv.exec.has_flag(SlowPathFlags::BUSY)), (Verdict::Continue, false));
    let mut received = [0; 256];
    let n = far[1].read(&mut received).unwrap();
    let received = String::from_utf8_lossy(&received[..n]);
    assert!(received.starts_with("-BUSY Redis is busy running a script."), "{received}");
    assert!(received.ends_with("\r\n-ERR DISCARD without MULTI\r\n"), "{received}");
    // The client that runs the script has no reply yet, because its pipelined command has not run.
    assert!(far[0].read(&mut [0; 16]).is_err());
    srv.restore_reply(FIRST, reply);
    srv.serve_events(0);
    srv.write_replies();
    let mut received = [0; 16];
    let n = far[0].read(&mut received).unwrap();
    assert_eq!(&received[..n], b"+PONG\r\n");
    assert_eq!(fx.dirty, 1);
    srv.event_loop.exit = Some(0);
    let verdict = srv.host_script(eval(), caller, &mut fx, ScriptPermissions::default(), |host| {
        std::thread::sleep(std::time::Duration::from_millis(3));
        host.on_tick()
    });
    assert_eq!(verdict, Verdict::Stop);
}

#[test]
fn slow_script_serves_other_clients_between_its_commands() {
    let (mut srv, mut far) = server();
    srv.config.busy_reply_threshold = 5;
    let (caller, mut fx) = (srv.clients[FIRST].caller(FIRST), Effects::default());
    let reply = srv.take_reply(FIRST);
    srv.host_script(eval(), caller, &mut fx, ScriptPermissions::default(), |host| {
        let mut call = |line: &[&[u8]]| host.call(Args::of(&Argv::from_args(line)), &mut ReplyBuf::default());
        for _ in 0..3 {
            std::thread::sleep(std::time::Duration::from_millis(6));
            far[1].write_all(b"PING\r\n").unwrap();
            assert_eq!(call(&[b"GET", b"a"]), Verdict::Continue);
            let mut received = [0; 256];
            let n = far[1].read(&mut received).unwrap();
            assert!(received[..n].starts_with(b"-BUSY "), "{}", String::from_utf8_lossy(&received[..n]));
        }
        std::thread::sleep(std::time::Duration::from_millis(6));
        far[1].write_all(b"SCRIPT KILL\r\n").unwrap();
        assert_eq!(call(&[b"GET", b"a"]), Verdict::Stop);
    });
    srv.restore_reply(FIRST, reply);
}

#[test]
fn expire_del_latency_is_recorded_only_with_the_latency_monitor_on() {
    struct Slow;
    impl Drop for Slow {
        fn drop(&mut self) {
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
    }
    let (mut srv, _far) = server();
    let mut freed = |threshold| {
        srv.config.latency_monitor_threshold = threshold;
        srv.refresh_effect_mask();
        let fill = format!("HSET h f {}", "x".repeat(600));
        run(&mut srv, ScriptPermissions::default(), &[&fill, "PEXPIRE h 1"]);
        std::thread::sleep(std::time::Duration::from_millis(3));
        srv.clock.refresh();
        let (replies, mut fx) = run(&mut srv, ScriptPermissions::default(), &["EXISTS h"]);
        assert_eq!(replies, [":0\r\n"]);
        let timed = fx.garbage.iter().filter(|garbage| garbage.timed).count();
        fx.garbage.iter_mut().for_each(|garbage| garbage.what = Box::new(Slow));
        srv.drain_as(Wrap::IfMultiple, &mut fx);
        let series = srv.diagnostics.latency.get(b"expire-del").and_then(|(_, series)| series.last());
        (timed, series.map(|sample| sample.ms >= 2))
    };
    assert_eq!(freed(0), (0, None));
    assert_eq!(freed(1), (1, Some(true)));
}

/// Returns the commands in `fx` that are propagated to the AOF, one string each.
fn aof_commands(fx: &Effects) -> Vec<String> {
    let mine = fx.ops.iter().filter(|op| op.to.has(Targets::AOF));
    let line = |args: Vec<&[u8]>| String::from_utf8(args.join(&b' ')).unwrap();
    mine.map(|op| line(op.args())).collect()
}

#[test]
fn lazy_expiry_is_propagated_despite_set_repl_none() {
    let (mut srv, _far) = server();
    run(&mut srv, ScriptPermissions::default(), &["SET over 1 PX 1", "HSET h f 1 g 1", "HPEXPIRE h 1 FIELDS 1 f"]);
    std::thread::sleep(std::time::Duration::from_millis(3));
    srv.clock.refresh();
    srv.exec.effect_mask.ops = true;
    let (caller, mut fx) = (srv.clients[FIRST].caller(FIRST), Effects::default());
    srv.host_script(eval(), caller, &mut fx, ScriptPermissions::default(), |host| {
        host.set_propagation(false, false);
        for line in [&[b"SET".as_slice(), b"a", b"1"][..], &[b"INCR", b"over"], &[b"HSET", b"h", b"f", b"2"]] {
            host.call(Args::of(&Argv::from_args(line)), &mut ReplyBuf::default());
        }
    });
    assert_eq!(aof_commands(&fx), ["DEL over", "HDEL h f"]);
}

#[test]
fn aof_script_affects_no_client_and_sees_expired_keys() {
    let (mut srv, _far) = server();
    run(&mut srv, ScriptPermissions::default(), &["SET n 5 PX 1"]);
    std::thread::sleep(std::time::Duration::from_millis(3));
    srv.clock.refresh();
    let caller = Caller { origin: Origin::Aof, ..Caller::default() };
    let mut replies = ReplyBuf::default();
    srv.host_script(eval(), caller, &mut Effects::default(), ScriptPermissions::default(), |host| {
        for line in [&[b"INCR".as_slice(), b"n"][..], &[b"SELECT", b"3"], &[b"PING"], &[b"SET", b"k", b"v"]] {
            host.call(Args::of(&Argv::from_args(line)), &mut replies);
        }
    });
    assert_eq!(replies.bytes(), b":6\r\n+OK\r\n+PONG\r\n+OK\r\n");
    assert_eq!((srv.clients[FIRST].db, srv.ks.db(DbId(3)).entries.len(), srv.clients.len()), (DbId(0), 1, 2));
}

#[test]
fn execution_unit_defers_forks_and_role_changes() {
    let (mut srv, _far) = server();
    srv.exec.open_unit(&mut srv.clock);
    assert!(srv.between_units().is_none());
    assert_eq!((srv.bgsave(), srv.rewrite_aof()), (Ok(()), Ok(())));
    assert!(srv.persistence.child.is_none() && srv.persistence.bgsave_scheduled);
    assert!(srv.persistence.aof.rewrites.scheduled);
    srv.exec.defer(Deferred::ReplicateFrom(MasterAddr { host: "127.0.0.1".to_owned(), port: 1 }));
    srv.run_deferred();
    assert!(!srv.replication.is_replica());
    srv.exec.close_unit(&mut srv.clock);
    srv.run_deferred();
    assert!(srv.replication.is_replica() && !srv.exec.has_flag(SlowPathFlags::DEFERRED));
}
