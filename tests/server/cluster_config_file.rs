//! A nodes.conf that was changed by hand is never overwritten without a warning and a copy.

use std::process::Command;

use crate::harness::{Folder, Server, binary, cluster_ports, status};

#[track_caller]
fn start(folder: Folder, port: u16) -> Server {
    let mut command = Command::new(binary());
    command.args(["--cluster-enabled", "yes", "--save", ""]);
    Server::on_port(folder, &mut command, port).unwrap_or_else(|(_, ended)| panic!("{}", ended.output))
}

#[track_caller]
fn save(server: &Server) {
    assert_eq!(server.client().ask(&["CLUSTER", "SAVECONFIG"]), status("OK"));
}

#[test]
fn an_edit_while_the_node_runs_is_kept_and_reported_once() {
    let server = start(Folder::new(), cluster_ports(1));
    let folder = server.folder();
    save(&server);
    save(&server);
    assert!(!folder.join("nodes.conf.edited").exists());

    let edited = folder.read("nodes.conf").replace("connected", "connected 0-10000");
    std::fs::rename(folder.write("draft", &edited), folder.join("nodes.conf")).unwrap();
    save(&server);
    assert_eq!(folder.read("nodes.conf.edited"), edited);
    assert!(!(folder.read("nodes.conf") + &folder.read("nodes.conf.before")).contains("0-10000"));
    save(&server);
    assert_eq!(server.log().matches("nodes.conf was edited while this node was running").count(), 1);
    assert!(server.log().contains("nodes.conf.edited"), "{}", server.log());

    std::fs::remove_file(folder.join("nodes.conf")).unwrap();
    save(&server);
    assert!(server.log().contains("nodes.conf was removed while this node was running"), "{}", server.log());
    assert!(folder.read("nodes.conf").contains("myself"));
}

#[test]
fn an_edit_while_the_node_is_stopped_is_applied_or_kept() {
    let port = cluster_ports(1);
    let restart = |mut server: Server, edit: fn(String) -> String| {
        save(&server);
        save(&server);
        assert_eq!(server.stop(), Some(0));
        let folder = server.into_folder();
        folder.write("nodes.conf", &edit(folder.read("nodes.conf")));
        let server = start(folder, port);
        save(&server);
        server
    };
    let server = restart(start(Folder::new(), port), |text| text.replace("connected", "connected 0-10000"));
    assert!(server.folder().read("nodes.conf").contains("0-10000"));
    assert!(!server.folder().join("nodes.conf.edited").exists());

    // Without a final newline a mistake looks like a truncated file, and the node falls back to the previous version.
    let server = restart(server, |text| text.replace("myself,master", "myself,mister").trim_end().to_owned());
    assert!(server.folder().read("nodes.conf.damaged").contains("mister"));
    assert!(server.log().contains("nodes.conf.damaged"), "{}", server.log());
}
