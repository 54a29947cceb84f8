//! [`Command`]: a command's specification paired with its handler.
//!
//! The pairs are split at compile time into a table of specifications and a table of handlers, so the specifications
//! can be used without linking the handlers. [`Command`] is generic over the handler type, which keeps this module
//! independent of the server.
//!
//! Counterpart in C Redis: `struct redisCommand`.

use crate::call::{Call, CmdResult};
use crate::keyspace::Keyspace;
pub use crate::spec::*;

/// The handler of a command that needs only the keyspace.
pub type DataHandler = fn(&mut Keyspace, &mut Call<'_>) -> CmdResult;
pub type DataCommand = Command<DataHandler>;

#[derive(Clone, Copy)]
pub struct Command<H> {
    pub spec: Spec,
    pub run: H,
}

impl<H: Copy> Command<H> {
    pub const fn new(run: H, spec: Spec) -> Command<H> {
        Command { spec, run }
    }

    /// Returns the total number of commands in all families.
    pub const fn count(families: &[&[Command<H>]]) -> usize {
        let (mut count, mut family) = (0, 0);
        while family < families.len() {
            count += families[family].len();
            family += 1;
        }
        count
    }

    /// Returns the commands of all families, concatenated. `N` must be their [`count`](Command::count).
    pub const fn concat<const N: usize>(families: &[&[Command<H>]]) -> [Command<H>; N] {
        let mut commands = [families[0][0]; N];
        let (mut at, mut family) = (0, 0);
        while family < families.len() {
            let mut i = 0;
            while i < families[family].len() {
                commands[at] = families[family][i];
                (at, i) = (at + 1, i + 1);
            }
            family += 1;
        }
        commands
    }

    /// Returns the specifications of the commands that `concat` returns.
    pub const fn specs<const N: usize>(families: &[&[Command<H>]]) -> [Spec; N] {
        let commands = Self::concat::<N>(families);
        let (mut specs, mut i) = ([Spec::BASE; N], 0);
        while i < N {
            specs[i] = commands[i].spec;
            i += 1;
        }
        specs
    }

    /// Returns the handlers in the same order as `specs`.
    pub const fn handlers<const N: usize>(families: &[&[Command<H>]]) -> [H; N] {
        let commands = Self::concat::<N>(families);
        let (mut handlers, mut i) = ([commands[0].run; N], 0);
        while i < N {
            handlers[i] = commands[i].run;
            i += 1;
        }
        handlers
    }
}
