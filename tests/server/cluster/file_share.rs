//! A data directory on a volume that refuses `chmod`, as an SMB share does.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Server, TempDir, binary, build_preload_library, status};

const REFUSE_CHMOD: &str = "#include <errno.h>
int chmod(const char *path, unsigned mode) { errno = EPERM; return -1; }
int fchmod(int fd, unsigned mode) { errno = EPERM; return -1; }
";

#[test]
fn cluster_forms_and_restarts_on_a_volume_that_refuses_chmod() {
    let tools = TempDir::new();
    let Some(library) = build_preload_library(&tools, REFUSE_CHMOD) else { return };
    let script = format!("#!/bin/sh\nLD_PRELOAD='{library}' exec '{}' \"$@\"\n", binary().display());
    let program = tools.write_executable("redis-server", &script);
    let mut cluster = Cluster::from_nodes((0..2).map(|_| Node::new(program.clone().into())).collect(), 2);
    cluster[0].call_ok(&["CLUSTER", "SAVECONFIG"]);
    assert!(cluster[0].dir().join("nodes.conf.voters").exists());
    cluster[0].restart();
    assert!(!cluster[0].log().contains("not permitted"), "{}", cluster[0].log());
}

#[test]
fn config_rewrite_keeps_the_permissions_on_a_volume_that_refuses_chmod() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, REFUSE_CHMOD) else { return };
    let Ok(server) = Server::try_start(dir, "", &[("LD_PRELOAD", &library)]) else { panic!("no server") };
    let path = server.dir().join("redis.conf");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    server.client().call(&["CONFIG", "SET", "timeout", "300"]);
    assert_eq!(server.client().call(&["CONFIG", "REWRITE"]), status("OK"));
    assert!(server.dir().read("redis.conf").contains("timeout 300"));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
}
