//! TLS: client authentication, data transfer, certificate reloading, and TLS between servers.
//!
//! The record layer has its own tests in `src/os/net/tls`. The certificates in `tests/data/tls` were made with openssl
//! and are valid until 2126:
//!
//! - `ca` signed `server`, `client` (common name `ann`, URI `redis:ann`), `plain` (version 1, no extensions) and
//!   `expired`.
//! - `other` is a different CA with the same name. It signed the intermediate CAs `signer` and `signer-for-mail`.
//! - `sealed.key` and `sealed-des3.key` are the server's key, encrypted with the password `sesame`.
//! - `root` signed `middle`, which signed `leaf`.

use std::assert_matches;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use redstart_os::net::tls::{Identity, Settings};
use redstart_tools::tls::TlsStream;

use crate::harness::{
    Client, Reply, Server, TempDir, bulk, cluster_ports, encode_request, free_port, status, wait_until,
};

pub fn file(name: &str) -> String {
    format!("{}/tests/data/tls/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns the configuration of a server that listens for TLS on `port` in addition to its plain port.
pub fn tls_config(port: u16) -> String {
    let (certificate, key, ca) = (file("server.crt"), file("server.key"), file("ca.crt"));
    format!("tls-port {port}\ntls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {ca}\nsave \"\"\n")
}

/// Connects a TLS client that presents the certificate `name`, or no certificate if `name` is empty.
fn tls_connect(port: u16, name: &str) -> std::io::Result<TlsStream> {
    let settings = Settings { ca_file: file("ca.crt"), ..Settings::default() }.read().unwrap();
    let files = Identity {
        certificate: file(&format!("{name}.crt")),
        key: file(&format!("{name}.key")),
        ..Identity::default()
    };
    let identity = (!name.is_empty()).then(|| settings.load_identity(&files).unwrap());
    let connector = settings.connector(identity.as_ref(), None, false).unwrap();
    let socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(Duration::from_secs(30)))?;
    TlsStream::connect(socket, &connector)
}

/// Sends a command and returns the first line of the reply. With TLS 1.3, a client learns that its certificate was
/// rejected only after it has sent data.
fn call(conn: &mut TlsStream, args: &[&str]) -> std::io::Result<String> {
    conn.write_all(&encode_request(args))?;
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        let mut byte = [0];
        if conn.read(&mut byte)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        line.push(byte[0]);
    }
    Ok(String::from_utf8(line).unwrap().trim_end().to_owned())
}

fn can_ping(port: u16, name: &str) -> bool {
    tls_connect(port, name).and_then(|mut conn| call(&mut conn, &["PING"])).is_ok_and(|answer| answer == "+PONG")
}

/// OpenSSL refuses these lists, but a redis.conf that Redstart has accepted must still open.
#[test]
fn tls_starts_with_the_cipher_lists_of_stored_files() {
    for list in ["AEAD", "ECDHE+RSA"] {
        let port = free_port();
        let server = Server::with_config(&format!("{}tls-ciphers {list}\n", tls_config(port)));
        assert!(can_ping(port, "client"), "{list}");
        assert!(!server.log().contains("unsupported"), "{}", server.log());
    }
}

#[test]
fn tls_accepts_only_trusted_client_certificates() {
    let port = free_port();
    let server = Server::with_config(&tls_config(port));
    let mut client = server.client();
    for (name, is_good) in [("client", true), ("plain", true), ("server", true), ("", false), ("other", false)] {
        assert_eq!(can_ping(port, name), is_good, "{name}");
    }
    wait_until("the log has the reason", || server.log().contains("Error accepting a client connection: "));
    assert_eq!(client.call(&["CONFIG", "SET", "tls-auth-clients", "optional"]), status("OK"));
    assert!(can_ping(port, "") && !can_ping(port, "other"));
    assert_eq!(client.call(&["CONFIG", "SET", "tls-auth-clients", "no"]), status("OK"));
    assert!(can_ping(port, ""));
    // A plaintext client gets no bytes that it could mistake for a reply.
    let mut plain = TcpStream::connect(("127.0.0.1", port)).unwrap();
    plain.write_all(b"PING\r\n").unwrap();
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer);
    assert!(answer.is_empty(), "{answer:?}");
}

#[test]
fn tls_client_certificate_authenticates_acl_user() {
    let port = free_port();
    let server = Server::with_config(&(tls_config(port) + "requirepass secret\ntls-auth-clients-user CN\n"));
    let mut client = server.client();
    client.call(&["AUTH", "secret"]);
    client.call(&["ACL", "SETUSER", "ann", "on", "+@all", "~*"]);
    client.call(&["ACL", "SETUSER", "redis:ann", "on", "+@all"]);
    let whoami = |name: &str| {
        let mut conn = tls_connect(port, name).unwrap();
        call(&mut conn, &["ACL", "WHOAMI"]).unwrap()
    };
    assert_eq!(whoami("client"), "$3", "ann");
    assert!(whoami("plain").starts_with("-NOAUTH"), "no user has that name");
    client.call(&["CONFIG", "SET", "tls-auth-clients-user", "URI"]);
    assert_eq!(whoami("client"), "$9", "redis:ann");
    client.call(&["ACL", "SETUSER", "redis:ann", "off"]);
    assert!(whoami("client").starts_with("-NOAUTH"));
}

#[test]
fn tls_transfers_large_values_in_both_directions() {
    let port = free_port();
    let server = Server::with_config(&tls_config(port));
    let mut conn = tls_connect(port, "client").unwrap();
    let value: String = (0..3_000_000).map(|at| char::from(b'a' + (at % 23) as u8)).collect();
    assert_eq!(call(&mut conn, &["SET", "k", &value]).unwrap(), "+OK");
    // Replies that exceed the socket buffer stay in the output buffer until the client reads.
    conn.write_all(&encode_request(&["GET", "k"]).repeat(8)).unwrap();
    let mut client = server.client();
    wait_until("buffered output", || {
        client.call(&["CLIENT", "LIST"]).text().lines().any(|line| !line.contains(" omem=0 "))
    });
    let mut expected = format!("${}\r\n", value.len()).into_bytes();
    expected.extend_from_slice(value.as_bytes());
    expected.extend_from_slice(b"\r\n");
    let mut answer = vec![0; expected.len()];
    for _ in 0..8 {
        conn.read_exact(&mut answer).unwrap();
        assert!(answer == expected);
    }
}

#[test]
fn tls_reload_applies_valid_files_and_rejects_invalid_ones() {
    let (port, dir) = (free_port(), TempDir::new());
    let put = |name: &str| {
        for end in ["crt", "key"] {
            // Replace the file atomically, as certificate renewal tools do.
            fs::copy(file(&format!("{name}.{end}")), dir.join(&format!("new.{end}"))).unwrap();
            fs::rename(dir.join(&format!("new.{end}")), dir.join(&format!("own.{end}"))).unwrap();
        }
    };
    put("server");
    let own = format!("tls-cert-file {0}/own.crt\ntls-key-file {0}/own.key\n", dir.path().display());
    let server = Server::with_config(&(tls_config(port) + &own + "tls-auto-reload-interval 1\n"));
    let mut client = server.client();
    assert_eq!(client.info("tls_server_cert_serial"), "01");
    assert!(client.info("tls_server_cert_expires_in_seconds").parse::<i64>().unwrap() > 1_000_000);
    put("expired");
    wait_until("the expiry to be logged", || server.log().contains("the certificate has expired"));
    assert_eq!(client.info("tls_server_cert_serial"), "01");
    assert!(can_ping(port, "client"));
    put("plain");
    wait_until("the new certificate to be loaded", || client.info("tls_server_cert_serial") == "03");
    assert!(can_ping(port, "client"));
    // An incomplete chain is rejected, because a client that trusts only the root CA could not verify it.
    fs::copy(file("leaf.key"), dir.join("own.key")).unwrap();
    let chain = |names: &[&str]| names.iter().map(|name| fs::read_to_string(file(name)).unwrap()).collect::<String>();
    dir.write("own.crt", &chain(&["leaf.crt", "middle.crt"]));
    wait_until("the missing certificate to be logged", || {
        server.log().contains("lacks the certificate of 'CN=root.localhost'")
    });
    assert_eq!(client.info("tls_server_cert_serial"), "03");
    dir.write("own.crt", &chain(&["leaf.crt", "middle.crt", "root.crt"]));
    wait_until("the complete chain to be loaded", || client.info("tls_server_cert_serial") == "22");

    let refused = |client: &mut Client, name: &str, value: &str| {
        let answer = client.call(&["CONFIG", "SET", name, value]);
        assert_matches!(&answer, Reply::Error(text) if text.contains("Unable to update TLS configuration"),
            "{answer:?}"
        );
    };
    refused(&mut client, "tls-key-file", &file("client.key"));
    refused(&mut client, "tls-key-file", &file("sealed.key"));
    refused(&mut client, "tls-ciphers", "AES128-SHA256");
    refused(&mut client, "tls-protocols", "TLSv1.1");
    let change = ["CONFIG", "SET", "tls-cert-file", &file("server.crt"), "tls-key-file", &file("sealed.key")];
    assert_matches!(client.call(&change), Reply::Error(_));
    assert_eq!(client.call(&[&change[..], &["tls-key-file-pass", "sesame"]].concat()), status("OK"));
    assert!(can_ping(port, "client"));
}

#[test]
fn tls_port_can_be_changed_at_runtime() {
    let (port, next) = (free_port(), free_port());
    let server = Server::with_config(&(tls_config(port) + "bind 127.0.0.1\n"));
    let mut client = server.client();
    // Setting `bind` to the same value rebinds the listeners.
    assert_eq!(client.call(&["CONFIG", "SET", "bind", "127.0.0.1"]), status("OK"));
    assert!(can_ping(port, "client"));
    assert_eq!(client.call(&["CONFIG", "SET", "tls-port", &next.to_string(), "port", "0"]), status("OK"));
    assert!(can_ping(next, "client") && !can_ping(port, "client"));
}

#[test]
fn replication_works_over_tls() {
    let (first, second) = (free_port(), free_port());
    let only = |port| tls_config(port) + "tls-replication yes\nrepl-diskless-sync-delay 0\n";
    let master = Server::with_config(&only(first));
    let mut client = master.client();
    client.call(&["SET", "large", &"x".repeat(5_000_000)]);
    let replica = Server::with_config(&format!("{}replicaof 127.0.0.1 {first}\n", only(second)));
    let mut reader = replica.client();
    wait_until("the link is up", || reader.info("master_link_status") == "up");
    for at in 0..1000 {
        client.call(&["SET", &format!("k{at}"), "v"]);
    }
    assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
    assert_eq!(
        (reader.call(&["DBSIZE"]), reader.call(&["STRLEN", "large"])),
        (Reply::Int(1001), Reply::Int(5_000_000))
    );
    assert!(client.info("slave0").contains(&format!("port={second}")), "the replica announces its TLS port");
}

#[test]
fn scripts_are_debugged_over_tls() {
    let port = free_port();
    let server = Server::with_config(&tls_config(port));
    for (mode, left) in [("YES", Reply::Nil), ("SYNC", bulk("v"))] {
        let mut conn = tls_connect(port, "client").unwrap();
        assert_eq!(call(&mut conn, &["SCRIPT", "DEBUG", mode]).unwrap(), "+OK");
        assert_eq!(call(&mut conn, &["EVAL", "redis.call('SET', 'k', 'v')\nreturn 7", "0"]).unwrap(), "*2");
        conn.write_all(&encode_request(&["continue"])).unwrap();
        let mut rest = String::new();
        conn.read_to_string(&mut rest).unwrap();
        assert!(rest.ends_with("\r\n*1\r\n+<endsession>\r\n:7\r\n"), "{mode}: {rest}");
        assert_eq!(server.client().call(&["GET", "k"]), left);
    }
}

#[test]
fn bus_protected_mode_keeps_a_cluster_node_on_tls() {
    const MODE: &str = "cluster-bus-port-protected-mode";
    let port = cluster_ports(1);
    let Err((_, exited)) = Server::try_start(TempDir::new(), &format!("cluster-enabled yes\n{MODE} yes\n"), &[]) else {
        panic!("the node started with an open cluster bus")
    };
    assert!(exited.code == Some(1) && exited.output.contains("tls-cluster is disabled"), "{}", exited.output);
    assert_eq!(
        Server::with_config(&format!("{MODE} yes\n")).client().config(MODE),
        "yes",
        "a single server has no bus"
    );

    let node = Server::with_config(&format!("{}cluster-enabled yes\n{MODE} yes\ntls-cluster yes\n", tls_config(port)));
    let mut client = node.client();
    let mut set = |pairs: &[&str]| client.call(&[&["CONFIG", "SET"], pairs].concat()).text();
    assert!(set(&["tls-cluster", "no"]).contains(MODE));
    assert_eq!(set(&["tls-cluster", "no", MODE, "no"]), "OK");
    assert!(set(&[MODE, "yes"]).contains("tls-cluster is disabled"));
    assert_eq!(set(&[MODE, "yes", "tls-cluster", "yes"]), "OK");
}

#[test]
fn cluster_works_over_tls() {
    let mut ports = cluster_ports(2)..;
    let mut node = || {
        let port = ports.next().unwrap();
        let text = tls_config(port) + "cluster-enabled yes\ntls-cluster yes\ncluster-node-timeout 5000\n";
        (port, Server::with_config(&text))
    };
    let ((first_port, first), (second_port, second)) = (node(), node());
    let (mut client, mut other) = (first.client(), second.client());
    assert_eq!(client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "8000"]), status("OK"));
    assert_eq!(other.call(&["CLUSTER", "ADDSLOTSRANGE", "8001", "16383"]), status("OK"));
    assert_eq!(client.call(&["CLUSTER", "MEET", "127.0.0.1", &second_port.to_string()]), status("OK"));
    wait_until("both know all slots", || {
        let is_ok = |client: &mut Client| client.call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok");
        is_ok(&mut client) && is_ok(&mut other)
    });
    // The slot of `foo` is 12182. Each client is redirected to the port of its own kind, plain or TLS.
    let moved = |port: u16| format!("-MOVED 12182 127.0.0.1:{port}");
    assert_eq!(client.call(&["GET", "foo"]), Reply::Error(moved(second.port)[1..].to_owned()));
    let mut conn = tls_connect(first_port, "client").unwrap();
    assert_eq!(call(&mut conn, &["GET", "foo"]).unwrap(), moved(second_port));
}
