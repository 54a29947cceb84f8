//! Tests of the network model.

use super::*;

const CLIENT: MachineId = 0;
const SERVER: MachineId = 1;
const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 1, 1), 6379);

/// An established connection between two machines.
struct Pair {
    network: Network,
    machines: Vec<Machine>,
    now: Time,
    client: SocketId,
    server: SocketId,
}

impl Pair {
    fn new() -> Pair {
        let mut network = Network::default();
        let listener = network.open(SERVER);
        network.bind(listener, ADDRESS).and_then(|()| network.listen(listener)).unwrap();
        let client = network.open(CLIENT);
        network.connect(client, ADDRESS, 0).unwrap();
        let mut pair = Pair { network, machines: vec![Machine::default(); 2], now: 0, client, server: 0 };
        pair.run(SECOND);
        pair.server = pair.network.accept(listener).unwrap();
        pair
    }

    fn run(&mut self, duration: Time) {
        self.now += duration;
        while let Some(time) = self.network.next_timer().filter(|&time| time <= self.now) {
            self.network.run_timers(time, &self.machines);
        }
    }

    fn send(&mut self, id: SocketId, text: &str) {
        assert_eq!(self.network.send(id, text.as_bytes(), self.now), Ok(text.len()));
    }

    fn receive(&mut self, id: SocketId) -> Result<String, Errno> {
        let mut buffer = [0; 100];
        let count = self.network.receive(id, &mut buffer, false)?;
        Ok(String::from_utf8_lossy(&buffer[..count]).into_owned())
    }
}

#[test]
fn blocked_direction_delivers_in_order_at_the_next_retransmission() {
    let mut pair = Pair::new();
    pair.network.links.insert((CLIENT, SERVER), Link { is_blocked: true, ..Link::default() });
    pair.send(pair.client, "a");
    pair.send(pair.client, "b");
    pair.send(pair.server, "c");
    pair.run(4 * SECOND);
    assert_eq!(pair.receive(pair.client).unwrap(), "c");
    pair.network.links.clear();
    pair.run(2 * SECOND);
    assert_eq!(pair.receive(pair.server), Err(libc::EAGAIN));
    pair.run(SECOND);
    assert_eq!(pair.receive(pair.server).unwrap(), "ab");
}

#[test]
fn peer_learns_of_a_power_cut_only_when_it_sends_after_the_boot() {
    let mut pair = Pair::new();
    pair.network.cut_power(SERVER);
    pair.machines[SERVER].is_off = true;
    pair.send(pair.client, "a");
    pair.run(10 * SECOND);
    assert_eq!(pair.receive(pair.client), Err(libc::EAGAIN));
    pair.machines[SERVER].is_off = false;
    pair.run(10 * SECOND);
    assert_eq!(pair.receive(pair.client), Err(libc::ECONNRESET));
}

#[test]
fn keepalive_ends_a_forgotten_connection() {
    let mut pair = Pair::new();
    let keepalive = Keepalive { is_enabled: true, idle: 9 * SECOND, interval: 3 * SECOND, probes: 3 };
    pair.network.socket(pair.client).keepalive = keepalive;
    pair.network.restart_keepalive(pair.client, pair.now);
    pair.run(90 * SECOND);
    pair.network.forget_connection(pair.client);
    pair.run(17 * SECOND);
    assert_eq!(pair.receive(pair.client), Err(libc::EAGAIN));
    pair.run(2 * SECOND);
    assert_eq!(pair.receive(pair.client), Err(libc::ETIMEDOUT));
    assert_eq!(pair.receive(pair.server), Err(libc::EAGAIN));
}

#[test]
fn reading_opens_a_full_window() {
    let mut pair = Pair::new();
    assert_eq!(pair.network.send(pair.client, &vec![0; WINDOW + 1], pair.now), Ok(WINDOW));
    pair.run(SECOND);
    assert_eq!(pair.network.readiness(pair.client), 0);
    pair.receive(pair.server).unwrap();
    assert_eq!(pair.network.changes.last(), Some(&(pair.client, WRITABLE)));
    assert_eq!(pair.network.readiness(pair.client), WRITABLE);
}

#[test]
fn tearing_link_delivers_a_part_of_the_output_and_then_ends() {
    let mut pair = Pair::new();
    pair.network.links.insert((SERVER, CLIENT), Link { tearing_port: ADDRESS.port(), ..Link::default() });
    let sent = pair.network.send(pair.server, &[b'x'; 2 * BYTES_PER_TEAR], pair.now).unwrap();
    assert!((1..=BYTES_PER_TEAR).contains(&sent));
    assert_eq!(pair.network.send(pair.server, b"x", pair.now), Err(libc::EPIPE));
    pair.run(SECOND);
    let mut buffer = [0; 2 * BYTES_PER_TEAR];
    assert_eq!(pair.network.receive(pair.client, &mut buffer, false), Ok(sent));
    assert_eq!(pair.network.receive(pair.client, &mut buffer, false), Ok(0));
}
