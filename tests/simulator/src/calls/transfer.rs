//! Reads from and writes to any kind of descriptor.

use std::collections::VecDeque;

use super::call::{Call, OnSignal, Outcome, Stop, wait};
use super::{descriptor, file};
use crate::model::descriptors::{Kind, PIPE_CAPACITY, READABLE, WRITABLE};
use crate::model::scheduler::Subject;
use crate::model::world::World;
use crate::model::{DescriptionId, Errno, NEVER, Time};

/// Returns the flags of `recv` or `send`.
fn message_flags(call: &Call) -> i32 {
    match call.number {
        libc::SYS_recvfrom | libc::SYS_sendto => call.int(3),
        libc::SYS_sendmsg => call.int(2),
        _ => 0,
    }
}

/// Returns the offset of `pread` or `pwrite`.
fn position(call: &Call) -> Option<usize> {
    matches!(call.number, libc::SYS_pread64 | libc::SYS_pwrite64).then_some(call.arguments[3])
}

/// Makes a blocking call wait instead of failing with EAGAIN, for at most the timeout.
pub fn block_if_needed(
    world: &mut World,
    call: &Call,
    id: DescriptionId,
    error: Errno,
    limit: Option<Time>,
) -> Outcome {
    let is_blocking =
        world.description(id).flags & libc::O_NONBLOCK == 0 && message_flags(call) & libc::MSG_DONTWAIT == 0;
    let until = limit.map_or(NEVER, |timeout| call.started.saturating_add(timeout));
    if error != libc::EAGAIN || !is_blocking || world.now >= until {
        return Err(error.into());
    }
    wait(Subject::Description(id), until, if limit.is_some() { OnSignal::Fail } else { OnSignal::Restart })
}

pub fn read(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let buffers = match call.number {
        libc::SYS_readv => buffers_of(call, call.array(1, call.arguments[2])?)?,
        _ => vec![call.buffer(1)?],
    };
    let mut total = 0;
    for buffer in buffers {
        let count = match read_once(world, call, id, buffer) {
            Ok(count) => count,
            Err(_) if total > 0 => break,
            Err(error) => {
                let is_socket = matches!(world.description(id).kind, Kind::Socket);
                let timeout = if is_socket { world.network.socket(id).receive_timeout } else { None };
                return block_if_needed(world, call, id, error, timeout);
            }
        };
        total += count;
        if count < buffer.len() {
            break;
        }
    }
    Ok(total as i64)
}

fn buffers_of<'a>(call: &'a Call, vectors: &[libc::iovec]) -> Outcome<Vec<&'a mut [u8]>> {
    vectors.iter().map(|vector| call.array_at(vector.iov_base as usize, vector.iov_len)).collect()
}

fn read_once(world: &mut World, call: &Call, id: DescriptionId, buffer: &mut [u8]) -> Result<usize, Errno> {
    let now = world.now;
    let description = world.description(id);
    if description.flags & libc::O_ACCMODE == libc::O_WRONLY {
        return Err(libc::EBADF);
    }
    match &mut description.kind {
        Kind::Socket => world.network.receive(id, buffer, message_flags(call) & libc::MSG_PEEK != 0),
        Kind::File { .. } => Ok(file::read(world, id, position(call), buffer)),
        Kind::PipeReader { writer, bytes } => {
            let writer = *writer;
            let count = take(bytes, buffer);
            if count == 0 && world.descriptions.contains_key(&writer) {
                return Err(libc::EAGAIN);
            }
            world.notify(writer, WRITABLE);
            Ok(count)
        }
        Kind::EventCounter(count) if *count > 0 => put_counter(buffer, std::mem::take(count)),
        Kind::Timer { expires_at, .. } if expires_at.is_some_and(|time| time <= now) => {
            *expires_at = None;
            put_counter(buffer, 1)
        }
        Kind::EventCounter(_) | Kind::Timer { .. } => Err(libc::EAGAIN),
        Kind::Text(bytes) => Ok(take(bytes, buffer)),
        Kind::RandomBytes => {
            world.random.fill(buffer);
            Ok(buffer.len())
        }
        Kind::Directory { .. } => Err(libc::EISDIR),
        Kind::PipeWriter { .. } | Kind::Epoll(_) => Err(libc::EINVAL),
    }
}

fn take(bytes: &mut VecDeque<u8>, buffer: &mut [u8]) -> usize {
    let count = bytes.len().min(buffer.len());
    buffer[..count].copy_from_slice(&bytes.make_contiguous()[..count]);
    bytes.drain(..count);
    count
}

fn put_counter(buffer: &mut [u8], value: u64) -> Result<usize, Errno> {
    *buffer.first_chunk_mut().ok_or(libc::EINVAL)? = value.to_le_bytes();
    Ok(8)
}

pub fn write(world: &mut World, call: &Call) -> Outcome {
    let id = descriptor::lookup(world, call, 0)?;
    let joined;
    let bytes: &[u8] = match call.number {
        libc::SYS_writev => {
            joined = buffers_of(call, call.array(1, call.arguments[2])?)?.concat();
            &joined
        }
        libc::SYS_sendmsg => {
            let message: libc::msghdr = call.read(1)?;
            if message.msg_controllen > 0 {
                return Err(Stop::Unknown);
            }
            joined = buffers_of(call, call.array_at(message.msg_iov as usize, message.msg_iovlen)?)?.concat();
            &joined
        }
        _ => call.buffer(1)?,
    };
    match write_once(world, call, id, bytes) {
        Ok(count) => {
            world.trace.add_bytes(&bytes[..count]);
            Ok(count as i64)
        }
        Err(error) => {
            let is_socket = matches!(world.description(id).kind, Kind::Socket);
            let timeout = if is_socket { world.network.socket(id).send_timeout } else { None };
            block_if_needed(world, call, id, error, timeout)
        }
    }
}

fn write_once(world: &mut World, call: &Call, id: DescriptionId, bytes: &[u8]) -> Result<usize, Errno> {
    let description = world.description(id);
    if description.flags & libc::O_ACCMODE == libc::O_RDONLY {
        return Err(libc::EBADF);
    }
    match &mut description.kind {
        Kind::Socket => world.network.send(id, bytes, world.now),
        Kind::File { .. } => file::write(world, call, id, position(call), bytes),
        &mut Kind::PipeWriter { reader } => write_to_pipe(world, reader, bytes),
        Kind::EventCounter(count) => {
            *count += u64::from_le_bytes(*bytes.first_chunk().ok_or(libc::EINVAL)?);
            world.notify(id, READABLE);
            Ok(8)
        }
        _ => Err(libc::EINVAL),
    }
}

fn write_to_pipe(world: &mut World, reader: DescriptionId, bytes: &[u8]) -> Result<usize, Errno> {
    let Some(Kind::PipeReader { bytes: unread, .. }) = world.descriptions.get_mut(&reader).map(|it| &mut it.kind)
    else {
        return Err(libc::EPIPE);
    };
    let count = bytes.len().min(PIPE_CAPACITY - unread.len());
    // POSIX makes short writes to a pipe atomic.
    if count < bytes.len() && (count == 0 || bytes.len() <= libc::PIPE_BUF) {
        return Err(libc::EAGAIN);
    }
    unread.extend(&bytes[..count]);
    world.notify(reader, READABLE);
    Ok(count)
}
