//! Both ends in one process, over sockets that take little, with reads and writes of all sizes.

use std::time::Duration;

use super::*;
use crate::base::rng::Rng;
use crate::net::Stream;

fn file(name: &str) -> String {
    format!("{}/tests/data/tls/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn identity(name: &str) -> Identity {
    Identity { certificate: file(&format!("{name}.crt")), key: file(&format!("{name}.key")), password: String::new() }
}

fn settings(protocols: &str) -> Settings {
    Settings { ca_file: file("ca.crt"), protocols: protocols.to_owned(), ..Settings::default() }
}

/// The server's end, and the client's.
fn pair(protocols: &str) -> (Stream, Stream) {
    pair_with(protocols, Some("plain"))
}

/// The same with a client that shows the certificate of this name, or none.
fn pair_with(protocols: &str, shown: Option<&str>) -> (Stream, Stream) {
    let terms = settings(protocols).read().unwrap();
    let own = |name| terms.identity(&identity(name)).unwrap();
    let acceptor = terms.acceptor(&own("server"), Asks::Everybody, false, true).unwrap();
    let connector = terms.connector(shown.map(own).as_ref(), None, false).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (far, _) = listener.accept().unwrap();
    let ends = [near, far].map(|socket| {
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::SndBuf, &4096).unwrap();
        socket.set_nonblocking(true).unwrap();
        Stream::from(TcpStream::from_std(socket))
    });
    let [near, far] = ends;
    TWO_ENDS.set(Some(near.duplicate().unwrap()));
    (far.accept_tls(&acceptor).unwrap(), near.connect_tls(&connector).unwrap())
}

/// One direction: what is written on one end, and what has come at the other.
struct Way {
    bytes: Vec<u8>,
    written: usize,
    came: Vec<u8>,
}

impl Way {
    fn go_on(&mut self, from: &mut Stream, to: &mut Stream, rng: &mut Rng) {
        let end = self.bytes.len().min(self.written + 1 + rng.below(200_000) as usize);
        if let Moved::Bytes(count) = from.write(&self.bytes[self.written..end]).unwrap() {
            self.written += count;
        }
        let mut buf = vec![0; 1 + rng.below(70_000) as usize];
        if let Moved::Bytes(count) = to.read(&mut buf).unwrap() {
            self.came.extend_from_slice(&buf[..count]);
        }
    }
}

#[test]
fn what_is_written_arrives_in_order() {
    for (seed, protocols) in [(1, "TLSv1.2"), (2, "TLSv1.3"), (3, "")] {
        let mut rng = Rng::new(seed);
        let (mut server, mut client) = pair(protocols);
        while !client.is_connected().unwrap() {
            assert_eq!(server.read(&mut [0; 16]).unwrap(), Moved::WouldBlock);
            client.wait(false, Duration::from_millis(5));
            new_turn();
        }
        let mut ways = [0, 1].map(|_| {
            let bytes = (0..1_000_000 + rng.below(500_000)).map(|_| rng.below(256) as u8).collect();
            Way { bytes, written: 0, came: Vec::new() }
        });
        while ways.iter().any(|way| way.came.len().min(way.written) < way.bytes.len()) {
            new_turn();
            ways[0].go_on(&mut client, &mut server, &mut rng);
            ways[1].go_on(&mut server, &mut client, &mut rng);
        }
        assert!(ways.iter().all(|way| way.came == way.bytes), "{protocols}");
        assert_eq!(server.peer_certificate().unwrap().common_name.as_deref(), Some("plain"));
        // Who leaves says so, and what he said before is heard.
        while client.write(b"bye").unwrap() != Moved::Bytes(3) {}
        drop(client);
        let mut buf = [0; 16];
        while server.read(&mut buf).unwrap() != Moved::Bytes(3) {}
        assert!(buf.starts_with(b"bye"));
        while server.read(&mut buf).unwrap() != Moved::Closed {}
    }
}

#[test]
fn who_is_refused_hears_why() {
    for protocols in ["TLSv1.2", "TLSv1.3"] {
        let (mut server, mut client) = pair_with(protocols, None);
        let mut hear = || if client.is_connected()? { client.read(&mut [0; 16]) } else { Ok(Moved::WouldBlock) };
        let refusal = loop {
            new_turn();
            assert!(hear().is_ok(), "{protocols}");
            if let Err(refusal) = server.read(&mut [0; 16]) {
                break refusal.to_string();
            }
        };
        assert_eq!(refusal, "peer sent no certificates", "{protocols}");
        drop(server);
        let heard = loop {
            match hear() {
                Ok(Moved::WouldBlock) => {}
                ended => break ended.expect_err("no word").to_string(),
            }
        };
        assert!(heard.contains("CertificateRequired"), "{protocols}: {heard}");
    }
}

#[test]
fn a_crowd_that_connects_leaves_others_their_turn() {
    let (mut server, mut client) = pair("");
    assert!(!client.is_connected().unwrap());
    SPENT_NS.set(1_000_000_000);
    assert_eq!(server.read(&mut [0; 16]).unwrap(), Moved::WouldBlock);
    assert!(server.may_have_more() && !client.is_connected().unwrap(), "it is asked again in the next turn");
    new_turn();
    while !client.is_connected().unwrap() {
        assert_eq!(server.read(&mut [0; 16]).unwrap(), Moved::WouldBlock);
        new_turn();
    }
}

#[test]
fn a_key_must_fit_and_be_open() {
    let terms = settings("").read().unwrap();
    let refusal = |identity| terms.identity(&identity).err().unwrap();
    let with_key =
        |key: &str, password: &str| Identity { key: file(key), password: password.into(), ..identity("server") };
    assert!(refusal(with_key("client.key", "")).contains("is not the key of"));
    assert!(refusal(with_key("sealed.key", "")).contains("no password is configured"));
    assert!(refusal(with_key("sealed.key", "wrong")).contains("the password is wrong"));
    assert!(refusal(with_key("ca.crt", "")).contains("Failed to load private key"));
    let expired = Certificate::of(&terms.identity(&identity("expired")).unwrap().cert[0]).unwrap();
    assert_eq!(expired.check_dates(), Err("the certificate has expired"));
    for key in ["sealed.key", "sealed-des3.key"] {
        assert!(terms.identity(&with_key(key, "sesame")).is_ok(), "{key}");
    }
}

#[test]
fn text_around_certificates_and_keys_may_be_anything() {
    let folder = std::env::temp_dir().join(format!("redstart-pem-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let put = |name: &str, before: &[u8]| {
        let path = folder.join(name);
        std::fs::write(&path, [before, &std::fs::read(file(name)).unwrap()].concat()).unwrap();
        path.display().to_string()
    };
    for before in [b"\xef\xbb\xbf".as_slice(), b"friendlyName: K\xf6nig\n"] {
        let files =
            Identity { certificate: put("server.crt", before), key: put("server.key", before), ..Identity::default() };
        settings("").read().unwrap().identity(&files).unwrap();
    }
    std::fs::remove_dir_all(&folder).unwrap();
}

/// What a stranger may send first, and what somebody whom we know may send later.
#[test]
fn nonsense_ends_the_connection_and_nothing_else() {
    // Two messages in one record, of which the first is none.
    let two: &[u8] = &[22, 3, 1, 0, 8, 1, 0, 0, 0, 1, 0, 0, 0];
    let endless = [22, 3, 1, 0, 1, 1].repeat(40_000);
    for bytes in [two, b"GET / HTTP/1.1\r\n\r\n", &[22, 3, 1, 255, 255, 0], &[21, 3, 3, 0, 2, 2, 40]] {
        let (server, _client) = pair("");
        assert!(end_of(server, bytes).is_err(), "{bytes:?}");
    }
    let (server, _client) = pair("");
    assert!(end_of(server, &endless).is_err());
    let (mut server, mut client) = pair("");
    while !client.is_connected().unwrap() {
        server.read(&mut [0; 16]).unwrap();
        new_turn();
    }
    assert!(
        end_of(server, &[23, 3, 3, 0, 20, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20])
            .is_err()
    );
}

/// How a connection takes bytes that its client never meant: they come over the client's own socket.
fn end_of(mut server: Stream, bytes: &[u8]) -> io::Result<Moved> {
    let peer = TWO_ENDS.take().expect("the client's socket");
    let mut at = 0;
    loop {
        new_turn();
        if at < bytes.len() {
            at += socket::send(peer.as_raw_fd(), &bytes[at..]).unwrap_or(0);
        }
        match server.read(&mut [0; 16])? {
            Moved::WouldBlock => {}
            ended => return Ok(ended),
        }
    }
}

thread_local! {
    static TWO_ENDS: Cell<Option<std::os::fd::OwnedFd>> = const { Cell::new(None) };
}
