//! A manually edited `nodes.conf` is never overwritten without a warning and a backup copy.

use std::process::Command;

use crate::harness::{Server, TempDir, binary, cluster_ports, status};

#[track_caller]
fn start(dir: TempDir, port: u16) -> Server {
    let mut command = Command::new(binary());
    command.args(["--cluster-enabled", "yes", "--save", ""]);
    Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

#[track_caller]
fn save(server: &Server) {
    assert_eq!(server.client().call(&["CLUSTER", "SAVECONFIG"]), status("OK"));
}

#[test]
fn an_edit_while_the_node_runs_is_kept_and_reported_once() {
    let server = start(TempDir::new(), cluster_ports(1));
    let dir = server.dir();
    save(&server);
    save(&server);
    assert!(!dir.join("nodes.conf.edited").exists());

    let edited = dir.read("nodes.conf").replace("connected", "connected 0-10000");
    std::fs::rename(dir.write("draft", &edited), dir.join("nodes.conf")).unwrap();
    save(&server);
    assert_eq!(dir.read("nodes.conf.edited"), edited);
    assert!(!(dir.read("nodes.conf") + &dir.read("nodes.conf.before")).contains("0-10000"));
    save(&server);
    assert_eq!(server.log().matches("nodes.conf was edited while this node was running").count(), 1);
    assert!(server.log().contains("nodes.conf.edited"), "{}", server.log());

    std::fs::remove_file(dir.join("nodes.conf")).unwrap();
    save(&server);
    assert!(server.log().contains("nodes.conf was removed while this node was running"), "{}", server.log());
    assert!(dir.read("nodes.conf").contains("myself"));
}

#[test]
fn an_edit_while_the_node_is_stopped_is_applied_or_kept() {
    let port = cluster_ports(1);
    let restart = |mut server: Server, edit: fn(String) -> String| {
        save(&server);
        save(&server);
        assert_eq!(server.stop(), Some(0));
        let dir = server.into_dir();
        dir.write("nodes.conf", &edit(dir.read("nodes.conf")));
        let server = start(dir, port);
        save(&server);
        server
    };
    let server = restart(start(TempDir::new(), port), |text| text.replace("connected", "connected 0-10000"));
    assert!(server.dir().read("nodes.conf").contains("0-10000"));
    assert!(!server.dir().join("nodes.conf.edited").exists());

    // Without a final newline, a nodes.conf with a typo looks truncated, so the node falls back to the file's previous
    // version.
    let server = restart(server, |text| text.replace("myself,master", "myself,mister").trim_end().to_owned());
    assert!(server.dir().read("nodes.conf.damaged").contains("mister"));
    assert!(server.log().contains("nodes.conf.damaged"), "{}", server.log());
}
