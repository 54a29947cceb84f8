//! A shutdown that has waited for replicas runs its final steps once.

use nix::sys::signal::Signal;

use crate::harness::{Server, wait_until};

/// While a client waits in WAITAOF, each pass over the replicas' ACKs continues a pending shutdown, as a new ACK does.
/// The final steps of the shutdown include such a pass.
#[test]
fn shutdown_saves_once_although_acks_are_processed_after_the_save() {
    let mut master = Server::with_config("save 3600 1\nshutdown-timeout 600\nrepl-diskless-sync-delay 0\n");
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port));
    let mut client = master.client();
    wait_until("the replica to sync", || client.info("slave0").contains("state=online"));
    replica.signal(Signal::SIGSTOP);
    let mut waiting = master.client();
    waiting.call(&["SET", "key", "1"]);
    waiting.send(&["WAITAOF", "0", "2", "0"]);
    wait_until("WAITAOF to block", || client.info("blocked_clients") == "1");
    master.signal(Signal::SIGTERM);
    wait_until("the shutdown to wait", || master.log().contains("Waiting for replicas"));
    replica.signal(Signal::SIGCONT);
    assert_eq!(master.wait(), Some(0));
    assert_eq!(master.log().matches("Saving the final RDB snapshot").count(), 1);
    assert_eq!(master.log().matches("ready to exit").count(), 1);
}
