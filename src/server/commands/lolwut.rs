//! LOLWUT: prints a random picture and the version.
//!
//! The last line holds the version, as in Redis 7.0.15, because some clients parse it. The picture is specific to
//! Redstart: random slashes that form a maze, like the 1982 home computer one-liner.
//!
//! Counterpart in C Redis: `lolwut.c`.

use redstart_base::num;
use redstart_base::rng::Rng;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;

pub const COMMANDS: &[ServerCommand] = &[LOLWUT];

pub const LOLWUT: ServerCommand = Command::new(
    lolwut as ServerHandler,
    Spec {
        name: "lolwut",
        arity: -1,
        flags: READONLY.or(FAST),
        group: Group::Server,
        since: "5.0.0",
        summary: "Displays a generated picture and the server version.",
        syntax: "[VERSION version]",
        ..Spec::BASE
    },
);

const COLUMNS: (i64, i64) = (64, 1000);
const ROWS: (i64, i64) = (12, 200);

/// Implements LOLWUT. The optional arguments after the version are the numbers of columns and rows.
fn lolwut(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let with_version = call.args.len() >= 3 && call.args.is(1, "version");
    if with_version {
        call.args.int(2)?;
    }
    let first = if with_version { 3 } else { 1 };
    let size = |at: usize, (usual, most): (i64, i64)| match call.args.opt(at).map(num::parse_i64) {
        None => Ok(usual as usize),
        Some(Some(asked)) => Ok(asked.clamp(1, most) as usize),
        Some(None) if with_version => Err(CmdError::NotInteger),
        Some(None) => Ok(usual as usize),
    };
    let (columns, rows) = (size(first, COLUMNS)?, size(first + 1, ROWS)?);
    let mut text = maze(columns, rows, &mut srv.ks.rng);
    text.push_str(&format!("\nRedis ver. {}\n", srv.config.compat_version.reported()));
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn maze(columns: usize, rows: usize, rng: &mut Rng) -> String {
    let mut text = String::with_capacity(rows * (columns * '╱'.len_utf8() + 1));
    for _ in 0..rows {
        for first in (0..columns).step_by(64) {
            let walls = rng.next_u64();
            (first..columns.min(first + 64))
                .for_each(|i| text.push_str(["╱", "╲"][(walls >> (i - first)) as usize & 1]));
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lolwut_maze_has_requested_size_and_both_slashes() {
        let text = maze(40, 3, &mut Rng::new(1));
        let widths: Vec<usize> = text.lines().map(|line| line.chars().count()).collect();
        assert_eq!(widths, [40; 3]);
        assert!(text.contains('╱') && text.contains('╲'));
        assert_ne!(text, maze(40, 3, &mut Rng::new(2)));
    }
}
