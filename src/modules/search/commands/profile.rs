//! FT.PROFILE: runs the handler of FT.SEARCH or FT.AGGREGATE, and adds the times of its stages to the reply.
//!
//! Invariants: every time is measured on the run whose results are returned. The reply has the shape of Redis 8.
//!
//! Counterpart in C Redis: `profile.c` of RediSearch.

use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::SPEC;
use crate::context::{Clock, Context, ContextCommand};
use crate::search::aggregate;
use crate::search::args::find_keyword;

pub(super) const COMMANDS: &[ContextCommand] = &[Command::new(
    profile,
    Spec {
        name: "ft.profile",
        arity: -5,
        flags: READONLY,
        complexity: "O(N) for N matching documents.",
        summary: "Runs FT.SEARCH or FT.AGGREGATE, and returns the results with the time that each stage took.",
        syntax: "index:string <SEARCH|AGGREGATE> [LIMITED] QUERY query [option ...]",
        ..SPEC
    },
)];

type QueryHandler = fn(&mut Context<'_>, &mut Call<'_>, &mut Profile) -> CmdResult;

const QUERIES: [(&str, (&str, QueryHandler)); 2] =
    [("SEARCH", ("FT.SEARCH", super::search::search)), ("AGGREGATE", ("FT.AGGREGATE", aggregate::aggregate))];

struct Stage {
    name: &'static str,
    end_ns: u64,
    /// The documents or rows that the stage has produced.
    count: u64,
}

/// The stages of one query. The default records nothing, and does not read the clock.
#[derive(Default)]
pub(crate) struct Profile {
    clock: Option<Clock>,
    stages: Vec<Stage>,
}

impl Profile {
    /// Ends a stage, which began at the end of the previous one.
    pub(crate) fn end_stage(&mut self, name: &'static str, count: u64) {
        self.stages.extend(self.clock.map(|clock| Stage { name, end_ns: clock(), count }));
    }

    fn write(&self, start_ns: u64, end_ns: u64, reply: &mut ReplyBuf) {
        let write_ms = |ns: u64, reply: &mut ReplyBuf| reply.double_text((ns as f64 / 1e6).to_string().as_bytes());
        reply.map(2);
        reply.status("Total profile time");
        write_ms(end_ns - start_ns, reply);
        reply.status("Result processors profile");
        reply.array(self.stages.len());
        let mut previous_ns = start_ns;
        for stage in &self.stages {
            reply.map(3);
            reply.status("Type");
            reply.status(stage.name);
            reply.status("Time");
            write_ms(stage.end_ns - previous_ns, reply);
            reply.status("Counter");
            reply.int(stage.count as i64);
            previous_ns = stage.end_ns;
        }
    }
}

/// Returns the handler and the arguments of the query that FT.PROFILE runs.
fn inner_query(args: Args<'_>) -> Result<(QueryHandler, Argv), CmdError> {
    let (name, run) =
        find_keyword(&QUERIES, args.get(2)).ok_or(CmdError::Fixed("No `SEARCH` or `AGGREGATE` provided"))?;
    // LIMITED shortens the tree of iterators, which this profile does not have.
    let keyword = 3 + usize::from(args.is(3, "limited"));
    if !args.is(keyword, "query") {
        return Err(CmdError::Fixed("The QUERY keyword is expected"));
    } else if args.len() == keyword + 1 {
        return Err(CmdError::Arity("ft.profile".into()));
    }
    let words: Vec<_> = [name.as_bytes(), args.get(1)].into_iter().chain(args.from(keyword + 1)).collect();
    Ok((run, Argv::from_args(&words)))
}

fn profile(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let (run, argv) = inner_query(call.args)?;
    // An error must be the whole reply, so the results are collected before anything is written.
    let mut results = ReplyBuf::in_blocks(call.reply.proto);
    (results.doubles, results.limit) = (call.reply.doubles, call.reply.limit);
    let (caller, now) = (call.caller, call.now);
    let mut inner = Call { args: Args::of(&argv), caller, now, woken_by: None, reply: &mut results, fx: call.fx };
    let clock = context.env.clock;
    // Over a cluster, this handler runs again after each step.
    let start_ns = if context.needs_shards(None) { context.remember(|_| Ok(clock()))? } else { clock() };
    let mut profile = Profile { clock: Some(clock), stages: Vec::new() };
    run(context, &mut inner, &mut profile)?;
    let end_ns = clock();

    let reply = &mut *call.reply;
    if reply.proto == Proto::Resp3 {
        reply.map(2);
        reply.status("Results");
        reply.raw(&results.since(0));
        reply.status("Profile");
    } else {
        reply.array(2);
        reply.raw(&results.since(0));
    }
    reply.map(2);
    reply.status("Shards");
    reply.array(1);
    profile.write(start_ns, end_ns, reply);
    reply.status("Coordinator");
    reply.map(0);
    Ok(())
}
