//! [`Tap`]: a TCP proxy that keeps a copy of its traffic.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::harness::{free_port, stop_listening};

/// For each connection, the bytes to the target and the bytes from it.
type Traffic = Arc<Mutex<Vec<[Vec<u8>; 2]>>>;

pub struct Tap {
    pub port: u16,
    listener: TcpListener,
    traffic: Traffic,
}

fn forward(from: &TcpStream, to: &TcpStream, traffic: Traffic, connection: usize, direction: usize) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    thread::spawn(move || {
        let mut buffer = [0; 16 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            traffic.lock().unwrap()[connection][direction].extend_from_slice(&buffer[..len]);
            if to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        _ = to.shutdown(Shutdown::Write);
    });
}

impl Tap {
    pub fn to(target: u16) -> Tap {
        let (port, traffic) = (free_port(), Traffic::default());
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let tap = Tap { port, listener: listener.try_clone().unwrap(), traffic: traffic.clone() };
        thread::spawn(move || {
            let connect = |client| Some((client, TcpStream::connect(("127.0.0.1", target)).ok()?));
            for (at, (client, server)) in listener.incoming().map_while(Result::ok).filter_map(connect).enumerate() {
                traffic.lock().unwrap().push(Default::default());
                forward(&client, &server, traffic.clone(), at, 0);
                forward(&server, &client, traffic.clone(), at, 1);
            }
        });
        tap
    }

    pub fn traffic(&self) -> Vec<[Vec<u8>; 2]> {
        self.traffic.lock().unwrap().clone()
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        stop_listening(self.listener.try_clone().unwrap());
    }
}
