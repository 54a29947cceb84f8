//! Tests with both TLS endpoints in one process, using small socket buffers and reads and writes of many sizes.

use std::time::Duration;

use redstart_base::rng::Rng;

use super::*;
use crate::net::Stream;

fn file(name: &str) -> String {
    format!("{}/../../tests/data/tls/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn identity(name: &str) -> Identity {
    Identity { certificate: file(&format!("{name}.crt")), key: file(&format!("{name}.key")), password: String::new() }
}

fn settings(protocols: &str) -> Settings {
    Settings { ca_file: file("ca.crt"), protocols: protocols.to_owned(), ..Settings::default() }
}

/// Returns the server and client ends of a new connection.
fn pair(protocols: &str) -> (Stream, Stream) {
    pair_with(protocols, Some("plain"))
}

/// Like `pair`, but the client presents the named certificate, or none.
fn pair_with(protocols: &str, client_cert: Option<&str>) -> (Stream, Stream) {
    let context = settings(protocols).read().unwrap();
    let own = |name| context.load_identity(&identity(name)).unwrap();
    let acceptor = context.acceptor(&own("server"), ClientAuth::Required, false, true).unwrap();
    let connector = context.connector(client_cert.map(own).as_ref(), None, false).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (far, _) = listener.accept().unwrap();
    let ends = [near, far].map(|socket| {
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::SndBuf, &4096).unwrap();
        socket.set_nonblocking(true).unwrap();
        Stream::from(TcpStream::from_std(socket))
    });
    let [near, far] = ends;
    CLIENT_SOCKET.set(Some(near.duplicate().unwrap()));
    (far.accept_tls(&acceptor).unwrap(), near.connect_tls(&connector).unwrap())
}

/// One direction of a connection: the bytes to send and the bytes received.
struct Transfer {
    bytes: Vec<u8>,
    written: usize,
    received: Vec<u8>,
}

impl Transfer {
    fn step(&mut self, from: &mut Stream, to: &mut Stream, rng: &mut Rng) {
        let end = self.bytes.len().min(self.written + 1 + rng.below(200_000) as usize);
        if let IoStatus::Bytes(count) = from.write(&self.bytes[self.written..end]).unwrap() {
            self.written += count;
        }
        let mut buf = vec![0; 1 + rng.below(70_000) as usize];
        if let IoStatus::Bytes(count) = to.read(&mut buf).unwrap() {
            self.received.extend_from_slice(&buf[..count]);
        }
    }
}

#[test]
fn data_arrives_intact_and_in_order() {
    for (seed, protocols) in [(1, "TLSv1.2"), (2, "TLSv1.3"), (3, "")] {
        let mut rng = Rng::new(seed);
        let (mut server, mut client) = pair(protocols);
        while !client.is_connected().unwrap() {
            assert_eq!(server.read(&mut [0; 16]).unwrap(), IoStatus::WouldBlock);
            client.wait(false, Duration::from_millis(5));
            reset_handshake_budget();
        }
        let mut transfers = [0, 1].map(|_| {
            let bytes = (0..1_000_000 + rng.below(500_000)).map(|_| rng.below(256) as u8).collect();
            Transfer { bytes, written: 0, received: Vec::new() }
        });
        while transfers.iter().any(|transfer| transfer.received.len().min(transfer.written) < transfer.bytes.len()) {
            reset_handshake_budget();
            transfers[0].step(&mut client, &mut server, &mut rng);
            transfers[1].step(&mut server, &mut client, &mut rng);
        }
        assert!(transfers.iter().all(|transfer| transfer.received == transfer.bytes), "{protocols}");
        assert_eq!(server.peer_certificate().unwrap().common_name.as_deref(), Some("plain"));
        // Data written just before `close_notify` must still be delivered.
        while client.write(b"bye").unwrap() != IoStatus::Bytes(3) {}
        drop(client);
        let mut buf = [0; 16];
        while server.read(&mut buf).unwrap() != IoStatus::Bytes(3) {}
        assert!(buf.starts_with(b"bye"));
        while server.read(&mut buf).unwrap() != IoStatus::Closed {}
    }
}

#[test]
fn rejected_client_receives_an_alert() {
    for protocols in ["TLSv1.2", "TLSv1.3"] {
        let (mut server, mut client) = pair_with(protocols, None);
        let mut poll_client =
            || if client.is_connected()? { client.read(&mut [0; 16]) } else { Ok(IoStatus::WouldBlock) };
        let server_error = loop {
            reset_handshake_budget();
            assert!(poll_client().is_ok(), "{protocols}");
            if let Err(server_error) = server.read(&mut [0; 16]) {
                break server_error.to_string();
            }
        };
        assert_eq!(server_error, "peer sent no certificates", "{protocols}");
        drop(server);
        let client_error = loop {
            match poll_client() {
                Ok(IoStatus::WouldBlock) => {}
                ended => break ended.expect_err("expected an alert").to_string(),
            }
        };
        assert!(client_error.contains("CertificateRequired"), "{protocols}: {client_error}");
    }
}

#[test]
fn handshake_is_deferred_when_the_budget_is_used_up() {
    let (mut server, mut client) = pair("");
    assert!(!client.is_connected().unwrap());
    SPENT_NS.set(1_000_000_000);
    assert_eq!(server.read(&mut [0; 16]).unwrap(), IoStatus::WouldBlock);
    assert!(
        server.may_have_more() && !client.is_connected().unwrap(),
        "the handshake must be retried in the next iteration"
    );
    reset_handshake_budget();
    while !client.is_connected().unwrap() {
        assert_eq!(server.read(&mut [0; 16]).unwrap(), IoStatus::WouldBlock);
        reset_handshake_budget();
    }
}

#[test]
fn key_must_match_certificate_and_decrypt() {
    let context = settings("").read().unwrap();
    let load_error = |identity| context.load_identity(&identity).err().unwrap();
    let with_key =
        |key: &str, password: &str| Identity { key: file(key), password: password.into(), ..identity("server") };
    assert!(load_error(with_key("client.key", "")).contains("is not the key of"));
    assert!(load_error(with_key("sealed.key", "")).contains("no password is configured"));
    assert!(load_error(with_key("sealed.key", "wrong")).contains("the password is wrong"));
    assert!(load_error(with_key("ca.crt", "")).contains("Failed to load private key"));
    let expired = Certificate::from_der(&context.load_identity(&identity("expired")).unwrap().cert[0]).unwrap();
    assert_eq!(expired.check_dates(), Err("the certificate has expired"));
    for key in ["sealed.key", "sealed-des3.key"] {
        assert!(context.load_identity(&with_key(key, "sesame")).is_ok(), "{key}");
    }
}

#[test]
fn arbitrary_text_before_pem_blocks_is_ignored() {
    let dir = std::env::temp_dir().join(format!("redstart-pem-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let put = |name: &str, before: &[u8]| {
        let path = dir.join(name);
        std::fs::write(&path, [before, &std::fs::read(file(name)).unwrap()].concat()).unwrap();
        path.display().to_string()
    };
    for before in [b"\xef\xbb\xbf".as_slice(), b"friendlyName: K\xf6nig\n"] {
        let files =
            Identity { certificate: put("server.crt", before), key: put("server.key", before), ..Identity::default() };
        settings("").read().unwrap().load_identity(&files).unwrap();
    }
    std::fs::remove_dir_all(&dir).unwrap();
}

/// Covers invalid input both before and after the handshake.
#[test]
fn malformed_records_fail_the_connection() {
    // Two messages in one record, of which the first is invalid.
    let two: &[u8] = &[22, 3, 1, 0, 8, 1, 0, 0, 0, 1, 0, 0, 0];
    let endless = [22, 3, 1, 0, 1, 1].repeat(40_000);
    for bytes in [two, b"GET / HTTP/1.1\r\n\r\n", &[22, 3, 1, 255, 255, 0], &[21, 3, 3, 0, 2, 2, 40]] {
        let (server, _client) = pair("");
        assert!(send_raw_and_read(server, bytes).is_err(), "{bytes:?}");
    }
    let (server, _client) = pair("");
    assert!(send_raw_and_read(server, &endless).is_err());
    let (mut server, mut client) = pair("");
    while !client.is_connected().unwrap() {
        server.read(&mut [0; 16]).unwrap();
        reset_handshake_budget();
    }
    assert!(
        send_raw_and_read(
            server,
            &[23, 3, 3, 0, 20, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20]
        )
        .is_err()
    );
}

/// Sends raw `bytes` on the client's socket, bypassing TLS, and returns the server's first read result other than
/// `WouldBlock`.
fn send_raw_and_read(mut server: Stream, bytes: &[u8]) -> io::Result<IoStatus> {
    let peer = CLIENT_SOCKET.take().expect("the client's socket");
    let mut at = 0;
    loop {
        reset_handshake_budget();
        if at < bytes.len() {
            at += socket::send(peer.as_raw_fd(), &bytes[at..]).unwrap_or(0);
        }
        match server.read(&mut [0; 16])? {
            IoStatus::WouldBlock => {}
            ended => return Ok(ended),
        }
    }
}

thread_local! {
    static CLIENT_SOCKET: Cell<Option<std::os::fd::OwnedFd>> = const { Cell::new(None) };
}
