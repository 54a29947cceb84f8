//! Makes a process part of the simulation when the library is loaded.

use std::str::FromStr;

use super::{heap, intercept, turn};
use crate::calls::process;
use crate::kernel;
use crate::model::machine::{MACHINES, MachineId, TEST_MACHINE};
use crate::model::world::World;

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = start;

extern "C" fn start() {
    let pid = kernel::process_id();
    if !heap::map(pid == 1) {
        let message = "simulator: cannot map the shared memory. The first process needs a PID namespace of its own\n";
        // SAFETY: the pointer and the length describe `message`.
        unsafe { libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len()) };
        kernel::exit(turn::FAILURE_STATUS);
    }
    if pid == 1 {
        turn::create(World::new(variable("SIMULATOR_SEED").unwrap_or(0)));
        turn::with_world(|world| world.add_process(pid, TEST_MACHINE, turn::current().id()));
        // With this policy, a thread that was granted the turn does not preempt its predecessor, which saves a switch.
        // SAFETY: the pointer refers to a `sched_param`.
        unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 }) };
    } else {
        // The process has kept its turn through `execve`.
        turn::with_world(|world| process::drop_closed_descriptors(world, pid));
        if let Some(machine) = variable::<MachineId>("SIMULATOR_MACHINE").filter(|&machine| machine < MACHINES) {
            turn::with_world(|world| world.scheduler.process(pid).machine = machine);
            turn::with_thread(|thread| thread.machine = machine);
        }
    }
    std::panic::set_hook(Box::new(|panic| turn::fail(&panic.to_string())));
    intercept::start_in_process();
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}
