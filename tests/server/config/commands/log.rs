//! The directives that change what the log contains.

use crate::harness::{Server, TempDir, status, wait_until};

#[test]
fn log_format_json_applies_to_the_server_and_its_children() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.call(&["CONFIG", "SET", "log-format", "json"]), status("OK"));
    let start = server.log().len();
    client.call(&["EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", "0", "a \"word\"\nand a \\"]);
    client.call(&["BGSAVE"]);
    wait_until("the save to end", || client.info("rdb_bgsave_in_progress") == "0");
    let log = server.log();
    let lines: Vec<serde_json::Value> =
        log[start..].lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert!(lines.iter().any(|line| line["level"] == "warning" && line["message"] == "a \"word\"\nand a \\"), "{log}");
    assert!(lines.iter().any(|line| line["role"] == "RDB/AOF" && line["message"] == "DB saved on disk"), "{log}");
}

#[test]
fn hide_user_data_from_log_hides_names_and_keys() {
    for (setting, is_shown) in [("no", true), ("yes", false)] {
        let config = format!("hide-user-data-from-log {setting}\nloglevel verbose\nuser secret-user on nopass +@all\n");
        let server = Server::with_config(&config);
        let mut client = server.client();
        client.call(&["HELLO", "2", "AUTH", "secret-user", "any", "SETNAME", "secret-client"]);
        client.send_raw(b"GET \"unbalanced\r\n");
        wait_until("the error to be logged", || server.log().contains("Protocol error"));
        assert_eq!(["secret-user", "secret-client"].map(|name| server.log().contains(name)), [is_shown; 2]);

        let directory = TempDir::new();
        directory.write("dump.rdb", "REDIS0010\x02\x0asecret-key\x02\x01a\x01a");
        let Err((_, exited)) = Server::try_start(directory, &config, &[]) else { panic!("the server started") };
        assert!(exited.output.contains("dup elements"), "{}", exited.output);
        assert_eq!(exited.output.contains("secret-key"), is_shown, "{}", exited.output);
    }
}
