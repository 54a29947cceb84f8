//! The commands with which the test injects faults. `tests/operations/simulator.py` describes them.
//!
//! A command is a system call with an unused number. Its arguments are a line of words separated by tabs, and a buffer
//! for the reply.

use std::path::Path;
use std::str::FromStr;
use std::{fs, io};

use super::call::{Call, OnSignal, Outcome, Stop, wait};
use super::{file, path};
use crate::kernel;
use crate::model::disk_queue::Waiter;
use crate::model::file_system::{Disk, FileSystem, InodeId, ROOT};
use crate::model::machine::{MACHINES, MachineId, TEST_MACHINE};
use crate::model::network::Link;
use crate::model::scheduler::Subject;
use crate::model::world::{Watch, World};
use crate::model::{SECOND, Time};

pub const NUMBER: i64 = 0x5349;
/// The time to which `begin` sets the clock. The start of the test program takes less.
const BEGINNING: Time = 60 * SECOND;

pub fn execute(world: &mut World, call: &Call) -> Outcome {
    let words: Vec<&str> = call.text(0)?.split('\t').collect();
    let reply = match words[..] {
        ["trace"] => format!("{:016x}", world.trace.0),
        ["costs"] => format!("{}\t{}\t{}", world.costs.fsyncs, world.costs.blocked_time, world.costs.aof_bytes),
        ["served", source, port, destination] => {
            let route = (machine(source)?, number(port)?, machine(destination)?);
            world.network.served_bytes.get(&route).unwrap_or(&0).to_string()
        }
        ["dropped", path] => {
            let directory = world.files.lookup(&path::resolve_absolute(world, path)?)?;
            world.files.files_with_dropped_bytes(directory)?.join("\t")
        }
        ["unsynced", path] => {
            let directory = world.files.lookup(&path::resolve_absolute(world, path)?)?;
            let entries = world.files.unsynced_entries(directory)?;
            entries.iter().map(|(name, inode)| format!("{name}/{inode}")).collect::<Vec<_>>().join("\t")
        }
        ["durable", path] => {
            String::from_utf8_lossy(world.files.durable_contents(&path::resolve_absolute(world, path)?)).into_owned()
        }
        ["await", timeout, skipped, machines, ref patterns @ ..] => {
            if !call.has_waited {
                let machines = machines.split(',').map(machine).collect::<Outcome<_>>()?;
                let patterns = patterns.iter().map(ToString::to_string).collect();
                world.watch = Some(Watch { machines, patterns, skipped: number(skipped)?, found: None });
            }
            let until = call.started + number::<Time>(timeout)?;
            if world.now < until && world.watch.as_ref().is_some_and(|watch| watch.found.is_none()) {
                return wait(Subject::Event, until, OnSignal::KeepWaiting);
            }
            let found = world.watch.take().and_then(|watch| watch.found);
            found.map(|(machine, text)| format!("{machine}\t{text}")).unwrap_or_default()
        }
        [how @ ("reset" | "forget"), source, destination, port] => {
            let connections = world.network.connections(machine(source)?, machine(destination)?, number(port)?);
            for &id in &connections {
                if how == "reset" { world.network.reset_connection(id) } else { world.network.forget_connection(id) }
            }
            connections.len().to_string()
        }
        _ => change(world, call, &words).map(|()| String::new())?,
    };
    let buffer = call.buffer(1)?;
    let length = reply.len().min(buffer.len() - 1);
    buffer[..length].copy_from_slice(&reply.as_bytes()[..length]);
    Ok(0)
}

fn change(world: &mut World, call: &Call, words: &[&str]) -> Outcome<()> {
    match *words {
        ["begin"] => {
            world.now = BEGINNING;
            world.reseed();
        }
        ["export"] => export(&world.files).map_err(|error| error.raw_os_error().unwrap_or(libc::EIO))?,
        ["add-disk", name, owner] => world.files.add_disk(name, machine(owner)?, file::writer(world, call))?,
        ["disk-full", path, is_full] => {
            let id = disk_id(world, path)?;
            world.files.disks[id].block_limit = (is_full == "1").then(|| world.files.used_blocks(id));
        }
        ["fsync-time", path, time] => {
            let now = world.now;
            disk(world, path)?.queue.set_extra_time(number(time)?, now);
            world.scheduler.wake(Subject::Disk(disk_id(world, path)?));
        }
        ["disk-queue", path, ref names @ ..] => {
            disk(world, path)?.queue.waiters = names.iter().map(|name| waiter(name)).collect::<Outcome<_>>()?;
        }
        ["fsync-fails", path, is_failing] => disk(world, path)?.is_fsync_failing = is_failing == "1",
        ["ignore-fsync", pattern] => world.ignored_fsyncs.push(pattern.to_string()),
        ["power-off", id] if machine(id)? != TEST_MACHINE => {
            world.cut_power(machine(id)?).into_iter().for_each(kernel::kill);
        }
        ["boot", id] => {
            let machine = &mut world.machines[machine(id)?];
            machine.is_off = false;
            machine.boots += 1;
            machine.booted_at = world.now;
        }
        ["clock-offset", id, offset] => world.machines[machine(id)?].clock_offset = number(offset)?,
        ["delay", source, destination, time] => link(world, source, destination)?.extra_delay = number(time)?,
        ["tear", source, destination, port] => link(world, source, destination)?.tearing_port = number(port)?,
        ["block", source, destination, is_blocked] => link(world, source, destination)?.is_blocked = is_blocked == "1",
        _ => return Err(Stop::Unknown),
    }
    Ok(())
}

fn number<T: FromStr>(word: &str) -> Outcome<T> {
    word.parse().map_err(|_| Stop::Unknown)
}

fn machine(word: &str) -> Outcome<MachineId> {
    number(word).ok().filter(|&id| id < MACHINES).ok_or(Stop::Unknown)
}

fn waiter(word: &str) -> Outcome<Waiter> {
    match word {
        "fsync" => Ok(Waiter::Fsync),
        "create" => Ok(Waiter::Create),
        "close" => Ok(Waiter::Close),
        _ => Err(Stop::Unknown),
    }
}

fn link<'a>(world: &'a mut World, source: &str, destination: &str) -> Outcome<&'a mut Link> {
    Ok(world.network.links.entry((machine(source)?, machine(destination)?)).or_default())
}

fn disk_id(world: &World, path: &str) -> Outcome<usize> {
    let inode = world.files.lookup(&path::resolve_absolute(world, path)?)?;
    Ok(world.files.inode(inode).disk)
}

fn disk<'a>(world: &'a mut World, path: &str) -> Outcome<&'a mut Disk> {
    let id = disk_id(world, path)?;
    Ok(&mut world.files.disks[id])
}

/// Copies all simulated files to the real output directory.
pub fn export(files: &FileSystem) -> io::Result<()> {
    let output = std::env::var_os("SIMULATOR_OUTPUT").ok_or(io::ErrorKind::NotFound)?;
    export_inode(files, ROOT, Path::new(&output))
}

fn export_inode(files: &FileSystem, inode: InodeId, target: &Path) -> io::Result<()> {
    let Ok(entries) = files.entries(inode) else { return fs::write(target, files.inode(inode).bytes()) };
    fs::create_dir_all(target)?;
    entries.iter().try_for_each(|(name, &child)| export_inode(files, child, &target.join(name)))
}
