//! FT.CONFIG: the `search-*` directives under the names that they have in Redis Stack.
//!
//! Invariants: only a user who may run CONFIG SET can change a directive. A change is not propagated.
//!
//! Counterpart in C Redis: `ConfigCommand` of RediSearch.

use redstart_base::glob::{self, Case};
use redstart_base::resp::Proto;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::config::{self, Config, SetContext};

use super::SPEC;
use crate::context::{Context, ContextCommand};
use crate::search::args::is_keyword;
use crate::search::settings;

pub(super) const COMMANDS: &[ContextCommand] = &[Command::new(
    run,
    Spec {
        name: "ft.config",
        arity: -3,
        flags: READONLY,
        acl: Categories::SEARCH.or(Categories::ADMIN),
        summary: "Returns, sets or describes the directives of search under their names in Redis Stack.",
        syntax: "<GET|SET|HELP> option [value]",
        ..SPEC
    },
)];

/// The options whose directives are accepted and have no effect, and that Redis Stack can change while it runs.
const IGNORED_OPTIONS: [(&str, &str); 12] = [
    ("BM25STD_TANH_FACTOR", "search-bm25std-tanh-factor"),
    ("ENABLE_UNSTABLE_FEATURES", "search-enable-unstable-features"),
    ("FORK_GC_CLEAN_THRESHOLD", "search-fork-gc-clean-threshold"),
    ("FORK_GC_RETRY_INTERVAL", "search-fork-gc-retry-interval"),
    ("FORK_GC_RUN_INTERVAL", "search-fork-gc-run-interval"),
    ("GCSCANSIZE", "search-gc-scan-size"),
    ("INDEXER_YIELD_EVERY_OPS", "search-indexer-yield-every-ops"),
    ("MINSTEMLEN", "search-min-stem-len"),
    ("MIN_OPERATION_WORKERS", "search-min-operation-workers"),
    ("MIN_PHONETIC_TERM_LEN", "search-min-phonetic-term-len"),
    ("UNION_ITERATOR_HEAP", "search-union-iterator-heap"),
    ("WORKERS", "search-workers"),
];

/// Iterates over the options, each with the name of its directive.
fn options() -> impl Iterator<Item = (&'static str, &'static str)> {
    settings::MODULE.arguments.iter().map(|(option, directive)| (*option, directive.name)).chain(IGNORED_OPTIONS)
}

fn run(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    match (&call.arg(1).to_ascii_uppercase()[..], call.args.len()) {
        (b"GET", 3) => describe(context.env.config, false, call),
        (b"HELP", 3) => describe(context.env.config, true, call),
        (b"SET", 4) => return set(context, call),
        (b"GET" | b"HELP" | b"SET", _) => return Err(CmdError::Arity("ft.config".into())),
        _ => return Err(CmdError::Fixed("No such configuration action")),
    }
    Ok(())
}

/// Replies with the options that match a pattern.
fn describe(config: &Config, with_help: bool, call: &mut Call<'_>) {
    let is_wanted = |option: &str| glob::matches(call.arg(2), option.as_bytes(), Case::Insensitive);
    let found: Vec<_> = options().filter(|(option, _)| is_wanted(option)).collect();
    let (is_resp3, reply) = (call.reply.proto == Proto::Resp3, &mut *call.reply);
    if is_resp3 {
        reply.map(found.len());
    } else {
        reply.array(found.len());
    }
    for (option, directive) in found {
        if !is_resp3 {
            reply.array(if with_help { 5 } else { 2 });
        }
        reply.status(option);
        if with_help {
            if is_resp3 {
                reply.map(2);
            }
            let effect = if config::lookup(directive.as_bytes()).is_some() { "" } else { ", which has no effect" };
            reply.status("Description");
            reply.status(&format!("The directive {directive}{effect}"));
            reply.status("Value");
        }
        reply.bulk(&config::get_many(config, &[directive]).pop().unwrap_or_default().1);
    }
}

fn set(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    if !context.env.permissions.may_run("config|set") {
        return Err(CmdError::Fixed("NOPERM FT.CONFIG SET needs the permission to run the 'config|set' command"));
    }
    let known = options().find(|(option, _)| is_keyword(call.arg(2), option));
    let pair = (known.ok_or(CmdError::Fixed("Invalid option"))?.1.as_bytes(), call.arg(3));
    let outcome = config::set_many(context.env.config, &[pair], SetContext { loading: false, protected: false });
    if let (Some(changed), _) = outcome.map_err(|error| CmdError::text(error.0))? {
        // The keyspace has the only other copy of a module's directives.
        context.ks.settings.module_values.clone_from(&changed.module_values);
        context.ks.settings.module_texts.clone_from(&changed.module_texts);
        *context.env.config = changed;
    }
    call.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_config_options_name_existing_directives() {
        crate::register();
        for (option, directive) in options() {
            assert_eq!(config::get_many(&Config::default(), &[directive]).len(), 1, "{option}");
        }
    }
}
