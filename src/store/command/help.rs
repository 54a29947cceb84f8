//! Helpers for container commands: the HELP reply and the errors for unknown subcommands.
//!
//! Counterpart in C Redis: `addReplyHelp` and the unknown-subcommand error of `processCommand`.

use crate::call::{Call, CmdError};

/// The maximum number of bytes of an unknown subcommand that the error message quotes.
const MAX_QUOTED_LEN: usize = 128;

/// Replies with a header, `lines` and the entry for HELP itself. Each line is either a subcommand with its arguments or
/// a description indented by four spaces.
pub fn reply(call: &mut Call<'_>, lines: &[&str]) {
    let head = format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", container(call));
    call.reply.array(lines.len() + 3);
    call.reply.status(&head);
    lines.iter().for_each(|line| call.reply.status(line));
    call.reply.status("HELP");
    call.reply.status("    Prints this help.");
}

/// Returns the error for an unknown subcommand in `argv[1]`.
pub fn unknown_subcommand(call: &Call<'_>) -> CmdError {
    let given = call.args.opt(1).unwrap_or_default();
    let shown = &given[..given.len().min(MAX_QUOTED_LEN)];
    let container = container(call);
    CmdError::text([b"ERR unknown subcommand '", shown, b"'. Try ", container.as_bytes(), b" HELP."].concat())
}

/// Returns the error for a subcommand in `argv[1]` that is unknown or has the wrong number of arguments.
pub fn unknown_or_misused(call: &Call<'_>) -> CmdError {
    let given = call.args.opt(1).unwrap_or_default();
    let shown = &given[..given.len().min(MAX_QUOTED_LEN)];
    let container = container(call);
    CmdError::text(
        [
            b"ERR unknown subcommand or wrong number of arguments for '",
            shown,
            b"'. Try ",
            container.as_bytes(),
            b" HELP.",
        ]
        .concat(),
    )
}

/// Returns the command name of the request in uppercase.
fn container(call: &Call<'_>) -> String {
    String::from_utf8_lossy(call.arg(0)).to_ascii_uppercase()
}
