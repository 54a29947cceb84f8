//! Small inputs that ask for unbounded work: huge negative counts and include cycles. The server runs under a cap on
//! memory, so that a missing limit ends the server and not the machine.

use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::resource::{Resource, setrlimit};

use crate::harness::running::RunningProcess;
use crate::harness::{Client, Reply, Server, TempDir, binary, error, status};

/// Less than the replies that the tests request, which the server therefore cannot build before it refuses.
const MEMORY_CAP: u64 = 400 << 20;
const TOO_LARGE: &str = "ERR value is out of range, the reply would be larger than 128 MiB";
/// Each command with the key that `fill` creates for it.
const RANDOM_COMMANDS: [[&str; 2]; 4] =
    [["SRANDMEMBER", "set"], ["HRANDFIELD", "hash"], ["ZRANDMEMBER", "zset"], ["VRANDMEMBER", "vectors"]];

#[allow(unsafe_code, reason = "the pre_exec hook runs between fork and exec")]
fn capped_command() -> Command {
    let mut command = Command::new(binary());
    // SAFETY: the closure only makes a system call.
    unsafe { command.pre_exec(|| Ok(setrlimit(Resource::RLIMIT_DATA, MEMORY_CAP, MEMORY_CAP)?)) };
    command
}

fn capped_server() -> Server {
    let started = Server::from_command(TempDir::new(), capped_command().args(["--save", ""]));
    started.unwrap_or_else(|(_, exit)| panic!("{}", exit.output))
}

fn fill(client: &mut Client, member: &str) {
    assert_eq!(client.call(&["SADD", "set", member]), Reply::Int(1));
    assert_eq!(client.call(&["HSET", "hash", member, "v"]), Reply::Int(1));
    assert_eq!(client.call(&["ZADD", "zset", "1", member]), Reply::Int(1));
    assert_eq!(client.call(&["VADD", "vectors", "VALUES", "2", "1", "0", member]), Reply::Int(1));
}

#[test]
fn random_members_with_a_huge_negative_count_are_refused() {
    let server = capped_server();
    let mut client = server.client();
    fill(&mut client, "a");
    for [command, key] in RANDOM_COMMANDS {
        for count in ["-20000000", "-23000000", "-70000000", "-100000000", "-9223372036854775807"] {
            assert_eq!(client.call(&[command, key, count]), error(TOO_LARGE), "{command} {count}");
            assert_eq!(client.call(&[command, "missing", count]), Reply::Array(Vec::new()));
        }
        assert_eq!(client.call(&[command, key, "-10000"]).list().len(), 10_000);

        let script = "return redis.pcall(ARGV[1], KEYS[1], '-1000000000000')";
        assert_eq!(client.call(&["EVAL", script, "1", key, command]), error(TOO_LARGE));
        client.call(&["MULTI"]);
        client.call(&[command, key, "-1000000000000"]);
        client.call(&["PING"]);
        assert_eq!(client.call(&["EXEC"]).list(), [error(TOO_LARGE), status("PONG")]);
    }
    assert_eq!(client.call(&["ZRANDMEMBER", "zset", "-1000000000000", "WITHSCORES"]), error(TOO_LARGE));
}

#[test]
fn random_members_are_limited_by_the_size_of_the_reply() {
    let server = capped_server();
    let (mut client, large) = (server.client(), "x".repeat(100_000));
    fill(&mut client, &large);
    for [command, key] in RANDOM_COMMANDS {
        assert_eq!(client.call(&[command, key, "-6000"]), error(TOO_LARGE), "{command}");
        assert_eq!(client.call(&[command, key, "-1400"]), error(TOO_LARGE), "{command}");
        assert_eq!(client.call(&[command, key, "-3"]).list().len(), 3);
    }
    client.call(&["HSET", "values", "field", &large]);
    assert_eq!(client.call(&["HRANDFIELD", "values", "-6000", "WITHVALUES"]), error(TOO_LARGE));
    assert_eq!(client.call(&["HRANDFIELD", "values", "-6000"]).list().len(), 6000);
    let peak_kb: u64 = server.proc_status("VmHWM").parse().unwrap();
    assert!(peak_kb < 128 << 10, "a refused reply was built first: {peak_kb} kB");
}

/// When the large member is drawn first, the reply seems to need 600 MB. It needs about 30 MB.
#[test]
fn random_members_are_not_refused_for_one_large_member() {
    let server = capped_server();
    let mut client = server.client();
    client.call(&["SADD", "set", &"x".repeat(1_000_000)]);
    for member in 1..20 {
        client.call(&["SADD", "set", &member.to_string()]);
    }
    // The replies are not transferred, which would be slow.
    client.send(&["CLIENT", "REPLY", "OFF"]);
    (0..60).for_each(|_| client.send(&["SRANDMEMBER", "set", "-600"]));
    assert_eq!(client.call(&["CLIENT", "REPLY", "ON"]), status("OK"));
    assert_eq!(client.info("total_error_replies"), "0");
}

#[test]
fn random_members_close_the_connection_at_a_lower_output_buffer_limit() {
    let server = capped_server();
    let mut admin = server.client();
    fill(&mut admin, "a");
    admin.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 100000 0 0"]);
    for [command, key] in RANDOM_COMMANDS {
        let mut client = server.client();
        client.send(&[command, key, "-1000000000000"]);
        assert_eq!(client.read_until_closed(), b"", "{command}");
    }
}

#[test]
fn include_cycle_through_a_pattern_is_one_error() {
    let dir = TempDir::new();
    let text = format!("include {}/*.conf\n", dir.path().display());
    let files = ["a.conf", "b.conf", "c.conf", "d.conf"].map(|name| dir.write(name, &text));
    let file = files[3].as_str();
    for args in [&[file, "--port", "0"][..], &[file, "--port", "0", "--sentinel"], &["--check-config", file]] {
        let exit = RunningProcess::new(capped_command().args(args).current_dir(dir.path()), b"").wait_for_exit();
        let output = exit.out + &exit.error;
        assert_eq!(exit.code, Some(1), "{args:?}: {output}");
        assert_eq!(output.matches("check for a file that includes itself").count(), 1, "{args:?}: {output}");
        assert!(output.contains("a.conf"), "{args:?}: {output}");
    }
}

#[test]
fn include_of_one_file_from_several_others_is_no_cycle() {
    let dir = TempDir::new();
    let common = dir.write("common", "timeout 7\n");
    for name in ["a.part", "b.part"] {
        dir.write(name, &format!("include {common}\n"));
    }
    let text = format!("save \"\"\ninclude {}/*.part\n", dir.path().display());
    assert_eq!(Server::in_dir(dir, &text).client().config("timeout"), "7");
}
