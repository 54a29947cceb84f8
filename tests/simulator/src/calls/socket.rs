//! The calls on TCP sockets, apart from reading and writing.

use std::net::{Ipv4Addr, SocketAddrV4};

use super::call::{Call, Outcome, Stop};
use super::{descriptor, transfer};
use crate::model::descriptors::Kind;
use crate::model::network::{SocketId, State, WINDOW};
use crate::model::world::World;
use crate::model::{MICROSECOND, SECOND, Time};

const OPEN_FLAGS: i32 = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;

fn lookup(world: &mut World, call: &Call) -> Outcome<SocketId> {
    let id = descriptor::lookup(world, call, 0)?;
    if matches!(world.description(id).kind, Kind::Socket) { Ok(id) } else { Err(libc::ENOTSOCK.into()) }
}

fn read_address(call: &Call) -> Outcome<SocketAddrV4> {
    let address: libc::sockaddr_in = call.read(1)?;
    if i32::from(address.sin_family) != libc::AF_INET {
        return Err(libc::EAFNOSUPPORT.into());
    }
    Ok(SocketAddrV4::new(Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)), u16::from_be(address.sin_port)))
}

fn write_address(call: &Call, address: SocketAddrV4) -> Outcome {
    let sin_addr = libc::in_addr { s_addr: u32::from(*address.ip()).to_be() };
    let sin_family = libc::AF_INET as u16;
    call.write(1, libc::sockaddr_in { sin_family, sin_port: address.port().to_be(), sin_addr, sin_zero: [0; 8] })?;
    call.write(2, size_of::<libc::sockaddr_in>() as u32)
}

/// No other kind of socket exists, so no packet can leave the simulation.
pub fn open(world: &mut World, call: &Call) -> Outcome {
    if call.int(0) != libc::AF_INET || call.int(1) & !OPEN_FLAGS != libc::SOCK_STREAM {
        return Err(libc::EAFNOSUPPORT.into());
    }
    let id = world.network.open(call.machine);
    descriptor::install(world, call, id, Kind::Socket, call.int(1) & OPEN_FLAGS | libc::O_RDWR)
}

pub fn change_state(world: &mut World, call: &Call) -> Outcome {
    let id = lookup(world, call)?;
    match call.number {
        libc::SYS_bind => world.network.bind(id, read_address(call)?)?,
        libc::SYS_listen => world.network.listen(id)?,
        _ => {
            if call.int(1) != libc::SHUT_RD {
                world.network.shut_down(id, world.now)?;
            }
            if call.int(1) != libc::SHUT_WR {
                world.network.stop_receiving(id);
            }
        }
    }
    Ok(0)
}

pub fn connect(world: &mut World, call: &Call) -> Outcome {
    let id = lookup(world, call)?;
    let socket = world.network.socket(id);
    let pending = match socket.state {
        State::Connected if call.has_waited => return Ok(0),
        State::Connected | State::Listening => return Err(libc::EISCONN.into()),
        State::Broken => return Err(socket.error.take().unwrap_or(libc::ECONNABORTED).into()),
        State::Connecting if call.has_waited => libc::EINPROGRESS,
        State::Connecting => libc::EALREADY,
        State::Unconnected => {
            world.network.connect(id, read_address(call)?, world.now)?;
            libc::EINPROGRESS
        }
    };
    let timeout = world.network.socket(id).send_timeout;
    match transfer::block_if_needed(world, call, id, libc::EAGAIN, timeout) {
        Err(Stop::Error(libc::EAGAIN)) => Err(pending.into()),
        waiting => waiting,
    }
}

pub fn accept(world: &mut World, call: &Call) -> Outcome {
    let listener = lookup(world, call)?;
    let id = match world.network.accept(listener) {
        Ok(id) => id,
        Err(error) => return transfer::block_if_needed(world, call, listener, error, None),
    };
    if !call.is_null(1) {
        write_address(call, world.network.socket(id).remote.expect("the socket is connected"))?;
    }
    let flags = if call.number == libc::SYS_accept4 { call.int(3) } else { 0 };
    descriptor::install(world, call, id, Kind::Socket, flags | libc::O_RDWR)
}

pub fn name(world: &mut World, call: &Call) -> Outcome {
    let id = lookup(world, call)?;
    let socket = world.network.socket(id);
    let address = match call.number {
        libc::SYS_getsockname => socket.local.unwrap_or(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0)),
        _ => socket.remote.filter(|_| socket.state == State::Connected).ok_or(libc::ENOTCONN)?,
    };
    write_address(call, address)
}

pub fn get_option(world: &mut World, call: &Call) -> Outcome {
    let id = lookup(world, call)?;
    let value = match (call.int(1), call.int(2)) {
        (libc::SOL_SOCKET, libc::SO_ERROR) => world.network.socket(id).error.take().unwrap_or(0),
        // Only the first four bytes of `struct tcp_info`, of which the third counts the retransmissions.
        (libc::IPPROTO_TCP, libc::TCP_INFO) if call.read::<u32>(4)? == 4 => {
            i32::from_le_bytes([0, 0, world.network.socket(id).retries as u8, 0])
        }
        (libc::SOL_SOCKET, libc::SO_TYPE) => libc::SOCK_STREAM,
        (libc::SOL_SOCKET, libc::SO_RCVBUF | libc::SO_SNDBUF) => WINDOW as i32,
        _ => return Err(Stop::Unknown),
    };
    call.write(3, value)?;
    call.write(4, size_of_val(&value) as u32)
}

pub fn set_option(world: &mut World, call: &Call) -> Outcome {
    let id = lookup(world, call)?;
    let socket = world.network.socket(id);
    let value = call.read::<u32>(3)? as Time;
    match (call.int(1), call.int(2)) {
        (libc::SOL_SOCKET, libc::SO_RCVTIMEO) => socket.receive_timeout = read_timeout(call)?,
        (libc::SOL_SOCKET, libc::SO_SNDTIMEO) => socket.send_timeout = read_timeout(call)?,
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE) => socket.keepalive.is_enabled = value != 0,
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE) => socket.keepalive.idle = value * SECOND,
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL) => socket.keepalive.interval = value * SECOND,
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT) => socket.keepalive.probes = value,
        // These options only tune what the simulator does not model.
        (libc::SOL_SOCKET, libc::SO_REUSEADDR | libc::SO_RCVBUF | libc::SO_SNDBUF | libc::SO_RCVLOWAT)
        | (libc::IPPROTO_TCP, libc::TCP_NODELAY)
        | (libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT) => {}
        _ => return Err(Stop::Unknown),
    }
    world.network.restart_keepalive(id, world.now);
    Ok(0)
}

fn read_timeout(call: &Call) -> Outcome<Option<Time>> {
    let timeout: libc::timeval = call.read(3)?;
    let timeout = (timeout.tv_sec as Time).saturating_mul(SECOND).saturating_add(timeout.tv_usec as Time * MICROSECOND);
    Ok((timeout != 0).then_some(timeout))
}
