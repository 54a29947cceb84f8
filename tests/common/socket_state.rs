//! The kernel's state of one end of a loopback TCP connection. Tests need it because, on a busy machine, data may reach
//! one connection later than another.
//!
//! The state comes from a `sock_diag(7)` lookup. `/proc/net/tcp` has it too, but takes seconds to read once the tests
//! have left thousands of sockets in TIME_WAIT.

use std::os::fd::AsRawFd;

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_ESTABLISHED: u8 = 1;
const TCP_LISTEN: u8 = 10;
/// The length of a netlink header, and the offsets of three fields of `inet_diag_msg` in a reply.
const HEADER: usize = 16;
const STATE: usize = HEADER + 1;
const RECEIVE_QUEUE: usize = HEADER + 56;
const SEND_QUEUE: usize = HEADER + 60;

pub struct SocketState {
    pub is_established: bool,
    /// Bytes that were sent but have not reached the peer.
    pub in_flight: u32,
    pub unread: u32,
}

/// Returns a netlink message with an `inet_diag_req_v2` for one connection on 127.0.0.1.
fn lookup_request(port: u16, peer: u16) -> Vec<u8> {
    let loopback = [[127, 0, 0, 1], [0; 4], [0; 4], [0; 4]].concat();
    let (protocol, all_states) = ([libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0], [0xff; 4]);
    let (any_interface, no_cookie) = ([0; 4], [0xff; 8]);
    let ports = [port.to_be_bytes(), peer.to_be_bytes()].concat();
    let body = [&protocol[..], &all_states, &ports, &loopback, &loopback, &any_interface, &no_cookie].concat();
    let (length, flags) = ((HEADER + body.len()) as u32, libc::NLM_F_REQUEST as u16);
    [&length.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &body].concat()
}

pub fn socket_state(port: u16, peer: u16) -> Option<SocketState> {
    let kernel =
        socket(AddressFamily::Netlink, SockType::Datagram, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkSockDiag)
            .unwrap();
    send(kernel.as_raw_fd(), &lookup_request(port, peer), MsgFlags::empty()).unwrap();
    let mut reply = [0; 1024];
    recv(kernel.as_raw_fd(), &mut reply, MsgFlags::empty()).unwrap();
    let number = |at: usize| u32::from_ne_bytes(reply[at..at + 4].try_into().unwrap());
    // Without such a connection, the kernel replies with an error or with the port's listening socket.
    let is_found = reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && reply[STATE] != TCP_LISTEN;
    let is_established = reply[STATE] == TCP_ESTABLISHED;
    is_found.then(|| SocketState { is_established, in_flight: number(SEND_QUEUE), unread: number(RECEIVE_QUEUE) })
}

/// Returns true if the socket at port `reader` has read everything that port `sender` sent to it.
pub fn has_read_all(sender: u16, reader: u16) -> bool {
    socket_state(sender, reader).is_some_and(|end| end.in_flight == 0)
        && socket_state(reader, sender).is_some_and(|end| end.unread == 0)
}
