//! The AOF command, and how `redis-cli --undo` reads a node's files with and without it.

use std::fs;
use std::process::Command;

use super::aof_history::{HISTORY, aof_of, rewrite, send};
use crate::harness::running::RunningProcess;
use crate::harness::{Client, Reply, Server, TempDir, bulk, program, status, wait_until};
use crate::moving::migration_tool::assert_says;

fn rows(client: &mut Client, command: &[&str]) -> Vec<Vec<String>> {
    client.call(command).list().iter().map(|row| row.list().iter().map(Reply::text).collect()).collect()
}

/// Returns the ID of the current INCR file.
fn incr_id(client: &mut Client, command: &[&str]) -> String {
    rows(client, command).iter().find(|row| row[0] == "file" && row[1].contains(".incr.")).unwrap()[1].clone()
}

fn read(client: &mut Client, id: &str) -> String {
    match client.call(&["AOF", "READ", id, "0", "9000000000"]) {
        error @ Reply::Error(_) => error.text(),
        reply => reply.list()[1].text(),
    }
}

fn start_undo(server: &Server, options: &str) -> RunningProcess {
    let mut cli = Command::new(program("redis-cli"));
    cli.args(["-p", &server.port.to_string(), "--undo", "last-flush", "--yes"]).args(options.split_whitespace());
    RunningProcess::new(&mut cli, b"")
}

#[test]
fn aof_command_reads_only_listed_files_also_after_a_rewrite_and_in_a_pause() {
    let server = Server::with_config(HISTORY);
    let mut client = server.client();
    send(server.client(), "SET a deleted;DEL a");
    let id = incr_id(&mut client, &["AOF", "LIST"]);
    rewrite(server.client());
    send(server.client(), "CLIENT PAUSE 600000 WRITE");
    assert!(read(&mut client, &id).contains("deleted"));
    assert!(read(&mut server.client(), &id).contains("deleted"));
    assert_eq!(client.call(&["AOF", "READ", &id, &i64::MAX.to_string(), "1"]).list()[1], bulk(""));
    assert!(client.call(&["AOF", "READ", &id, "-1", "1"]).text().starts_with("ERR"));
    for other in ["", "../redis.conf", &client.info("aof_current_file"), &format!("./{id}")] {
        assert!(read(&mut client, other).starts_with("IOERR"), "{other}");
    }
    let listing = rows(&mut client, &["AOF", "LIST"]);
    for kind in ["current", "history", "checksums", "free-disk", "free-memory", "setting"] {
        assert!(listing.iter().any(|row| row[0] == kind), "{kind}");
    }
}

#[test]
fn aof_command_holds_removed_files_until_the_connection_closes() {
    let server = Server::with_config("appendonly yes\n");
    let mut client = server.client();
    send(server.client(), "SET a deleted;DEL a");
    let id = incr_id(&mut client, &["AOF", "LIST", "HOLD"]);
    rewrite(server.client());
    assert!(read(&mut server.client(), &id).starts_with("IOERR"));
    assert!(read(&mut client, &id).contains("deleted"));
    drop(client);
    wait_until("the files to be closed", || {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().flatten();
        !descriptors.flat_map(|fd| fs::read_link(fd.path())).any(|path| path.to_string_lossy().contains(".aof.1."))
    });
}

#[test]
fn aof_command_needs_an_administrator_with_all_keys() {
    let server = Server::with_config(HISTORY);
    let id = incr_id(&mut server.client(), &["AOF", "LIST"]);
    for rules in ["~* +@all -@admin", "~* +@all -@dangerous", "~app:* +@all", "~app:* +@all (+exists ~*)"] {
        let (rules, selector) = rules.split_at(rules.find(" (").unwrap_or(rules.len()));
        send(server.client(), &format!("ACL SETUSER app reset on nopass {rules}"));
        if !selector.is_empty() {
            assert_eq!(server.client().call(&["ACL", "SETUSER", "app", selector.trim()]), status("OK"));
        }
        let mut client = server.client();
        client.call(&["AUTH", "app", "any"]);
        assert!(read(&mut client, &id).starts_with("NOPERM"), "{rules}");
    }
    assert_eq!(server.client().call(&["ACL", "SETUSER", "app", "(+aof ~*)"]), status("OK"));
    let mut client = server.client();
    client.call(&["AUTH", "app", "any"]);
    assert!(!read(&mut client, &id).starts_with("NOPERM"));
}

#[test]
fn aof_command_on_a_hung_disk_blocks_only_its_callers() {
    let server = Server::with_config(HISTORY);
    // Opening a FIFO blocks until it has a writer.
    let fifo = aof_of(&server).join("appendonly.aof.1.base.rdb.sum");
    send(server.client(), "SET a 1");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let mut callers = [(); 8].map(|()| server.client());
    callers.iter_mut().for_each(|caller| caller.send(&["AOF", "LIST"]));
    wait_until("the callers to block", || server.client().info("blocked_clients") == "8");
    assert!(server.client().call(&["AOF", "LIST"]).text().starts_with("BUSY"));
    assert_eq!(server.client().call(&["SET", "a", "2"]), status("OK"));
    let _writer = fs::OpenOptions::new().write(true).open(&fifo).unwrap();
    callers.iter_mut().for_each(|caller| assert!(!caller.reply().list().is_empty()));
}

#[test]
fn undo_needs_no_configuration_file_and_learns_only_the_names_in_the_files() {
    let renames = ["FLUSHALL secret1", "INCR secret2", "DECR INCR", "CONFIG secret3"];
    let renames = renames.map(|names| format!("rename-command {names}\n")).concat();
    let limit = "client-output-buffer-limit normal 100kb 0 0";
    let server = Server::with_config(&format!("{HISTORY}{renames}{limit}\nfile-lock no\nbf-initial-size 777\n"));
    send(server.client(), &format!("SET big {};secret2 n;secret2 n;BF.ADD seen a", "x".repeat(2 << 20)));
    send(server.client(), "SECRET1;secret2 n;secret2 n;INCR n");
    let mut client = server.client();
    fs::write(client.info("config_file"), "maxmemroy 1gb\n").unwrap();
    assert!(!rows(&mut client, &["AOF", "LIST"]).concat().concat().contains("secret"));
    assert_says(&start_undo(&server, "").wait_for_exit(), 0, "Keys repaired: 3.");
    assert_eq!(client.call(&["GET", "n"]), bulk("3"));
    assert_eq!(client.call(&["BF.INFO", "seen"]).list()[1], Reply::Int(777));
}

#[test]
fn undo_reads_local_files_if_the_aof_command_is_refused() {
    for refusal in ["rename-command AOF \"\"", "user default on nopass ~* &* +@all -aof"] {
        let dir = TempDir::new();
        dir.write("relative.conf", &format!("{HISTORY}rename-command FLUSHALL WIPE\n{refusal}\n"));
        let server = Server::in_dir(dir, "include relative.conf\n");
        send(server.client(), "SET a 1;WIPE");
        rewrite(server.client());
        assert_says(&start_undo(&server, "").wait_for_exit(), 0, "Keys repaired: 1.");
    }
}

/// Runs `disturb` while an undo waits for its first write.
fn check_disturbed_undo(disturb: impl FnOnce(&Server)) {
    let server = Server::with_config(HISTORY);
    send(server.client(), "SET a 1;FLUSHALL;INCR a;CLIENT PAUSE 600000 WRITE");
    let undo = start_undo(&server, "");
    let is_write = |line: &str| line.contains("cmd=restore") || line.contains("flags=xb");
    wait_until("the first write", || server.client().call(&["CLIENT", "LIST"]).text().lines().any(is_write));
    disturb(&server);
    send(server.client(), "CLIENT UNPAUSE;INCR a");
    assert_says(&undo.wait_for_exit(), 0, "Keys repaired");
    assert_eq!(server.client().call(&["GET", "a"]), bulk("3"));
}

#[test]
fn undo_survives_a_rewrite_whose_files_the_history_cannot_keep() {
    check_disturbed_undo(|server| {
        send(server.client(), "CONFIG SET aof-history-max-size 1");
        rewrite(server.client());
        wait_until("the removal", || server.log().contains("Removing the AOF history"));
    });
}

#[test]
fn undo_survives_the_loss_of_its_reading_connection_and_two_rewrites() {
    check_disturbed_undo(|server| {
        let clients = server.client().call(&["CLIENT", "LIST"]).text();
        let reader = clients.lines().find(|line| line.contains("cmd=aof|")).unwrap();
        send(server.client(), &format!("CLIENT KILL ID {}", reader.split(['=', ' ']).nth(1).unwrap()));
        rewrite(server.client());
        rewrite(server.client());
    });
}
