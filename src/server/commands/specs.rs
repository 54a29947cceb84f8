//! The specifications of all commands, without their handlers.
//!
//! The registry joins them with the handlers at startup, and the command-line tools use them on their own. The tables
//! are extracted from the command definitions at compile time, so a tool that reads them does not link the server, and
//! specs and handlers cannot get out of sync.
//!
//! Counterpart in C Redis: `commands.c`, which is generated from `commands/*.json`.

use redstart_modules::context::ContextCommand;
use redstart_store::command::FAMILIES;
use redstart_store::command::spec::{DataCommand, Spec, Table};

use crate::commands::{SERVER_FAMILIES, ServerCommand};

/// The families of data commands: those of the core types, then those of the built-in modules.
pub(crate) const DATA_FAMILIES: &[&[DataCommand]] = &{
    let (mut all, mut i) = ([FAMILIES[0]; FAMILIES.len() + redstart_modules::COMMANDS.len()], 0);
    while i < all.len() {
        all[i] = if i < FAMILIES.len() { FAMILIES[i] } else { redstart_modules::COMMANDS[i - FAMILIES.len()] };
        i += 1;
    }
    all
};

/// The numbers of data commands, of server commands, and of the module commands that take a context.
pub(crate) const DATA_COUNT: usize = DataCommand::count(DATA_FAMILIES);
pub(crate) const SERVER_COUNT: usize = ServerCommand::count(SERVER_FAMILIES);
pub(crate) const CONTEXT_COUNT: usize = ContextCommand::count(&redstart_modules::CONTEXT_COMMANDS);

pub(crate) static DATA: [Spec; DATA_COUNT] = DataCommand::specs(DATA_FAMILIES);
pub(crate) static SERVER: [Spec; SERVER_COUNT] = ServerCommand::specs(SERVER_FAMILIES);
pub(crate) static CONTEXT: [Spec; CONTEXT_COUNT] = ContextCommand::specs(&redstart_modules::CONTEXT_COMMANDS);

/// Iterates over all specifications.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    DATA.iter().chain(&SERVER).chain(&CONTEXT)
}

/// Returns a table of all specifications, indexed by name.
pub fn table() -> Table {
    Table::new(&DATA, SERVER.iter().chain(&CONTEXT))
}

/// Returns true for the write commands that `redis-cli --migrate-from` sends to its target, and those with which a
/// cluster spreads their indexes.
pub fn is_sent_by_migration(name: &str) -> bool {
    ["restore-asking", "replay", "ft.create", "ft.dropindex"].contains(&name)
        || ["function|", "ft.syn", "_ft.", "ft._"].iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use redstart_base::resp::Argv;
    use redstart_base::rng::Rng;
    use redstart_store::call::Args;
    use redstart_store::command::spec::syntax::{self, Argument, ArgumentType};
    use redstart_store::command::spec::table::LookupError;
    use redstart_store::command::spec::{Begin, Group, KeyFlags, MOVABLEKEYS, Undo, WRITE, extract_keys};
    use redstart_store::config::Mode;

    use super::*;
    use crate::exec::registry::{Handler, Registry};

    #[test]
    fn every_write_command_states_how_an_undo_replays_it() {
        let lacking = all().filter(|spec| spec.flags.has(WRITE) && spec.undo == Undo::NoWrite);
        let names: Vec<&str> = lacking.map(|spec| spec.name).collect();
        assert!(names.is_empty(), "Set `undo` in the Spec of {names:?}. src/store/spec/undo.rs has the values.");
    }

    #[test]
    fn tools_and_server_know_the_same_commands() {
        let (table, registry) = (table(), Registry::new(Mode::Server));
        let of_sentinel = Registry::new(Mode::Sentinel);
        let own =
            of_sentinel.entries().filter(|(_, command)| registry.by_full_name(command.spec.name.as_bytes()).is_none());
        assert_eq!(table.entries().len(), registry.entries().count() + own.count());
        for (id, command) in registry.entries() {
            let mut words = command.spec.name.split('|').map(str::to_ascii_uppercase);
            let (name, first) = (words.next().expect("a name"), words.next());
            let entry = table
                .lookup(name.as_bytes(), first.as_ref().map(String::as_bytes))
                .expect("the command is in the table");
            assert!(std::ptr::eq(entry.spec, command.spec), "{}", command.spec.name);
            assert_eq!(entry.is_data, matches!(command.run, Handler::Data(_)), "{}", command.spec.name);
            assert_eq!(
                registry.by_full_name(command.spec.name.as_bytes()),
                Some(id),
                "two commands have the same name"
            );
        }
    }

    #[test]
    fn spec_lookup_rejects_unknown_commands_and_subcommands() {
        let table = table();
        let lookup_error = |name: &str, first: Option<&str>| {
            table.lookup(name.as_bytes(), first.map(str::as_bytes)).map(|entry| entry.spec.name).err()
        };
        assert_eq!(lookup_error("nothing", None), Some(LookupError::UnknownCommand));
        assert_eq!(lookup_error("set", Some("get")), None);
        assert_eq!(lookup_error("config|set", None), Some(LookupError::UnknownCommand));
        assert_eq!(lookup_error("config", Some("nothing")), Some(LookupError::UnknownSubcommand));
        assert_eq!(lookup_error("config", None), None);
    }

    /// Returns the minimum number of words that a request needs to supply these documented arguments.
    fn min_words(arguments: &[Argument]) -> usize {
        let one = |a: &Argument| {
            let token = (a.token.is_some() && a.kind != ArgumentType::PureToken) as usize;
            match a.kind {
                _ if a.optional => 0,
                ArgumentType::Block => token + min_words(&a.arguments),
                ArgumentType::OneOf => {
                    token + a.arguments.iter().map(|c| min_words(std::slice::from_ref(c))).min().unwrap_or(0)
                }
                _ => token + 1,
            }
        };
        arguments.iter().map(one).sum()
    }

    fn varies(arguments: &[Argument]) -> bool {
        let words = |choice: &Argument| min_words(std::slice::from_ref(choice));
        let is_uneven = |a: &Argument| {
            a.kind == ArgumentType::OneOf && a.arguments.windows(2).any(|two| words(&two[0]) != words(&two[1]))
        };
        arguments.iter().any(|a| a.optional || a.multiple || is_uneven(a) || varies(&a.arguments))
    }

    /// Returns true if one of the arguments, or a nested one, refers to this key spec.
    fn uses_key_spec(arguments: &[Argument], key_spec: usize) -> bool {
        arguments.iter().any(|a| a.key_spec == Some(key_spec) || uses_key_spec(&a.arguments, key_spec))
    }

    /// Commands whose documented syntax does not match their arity. Redis or Valkey has the same mismatch.
    const AS_DOCUMENTED: [&str; 13] = [
        "arop",
        "hotkeys|start",
        "pfmerge",
        "client|kill",
        "cluster|migrateslots",
        "cluster|setslot",
        "command|getkeys",
        "command|getkeysandflags",
        "quit",
        "debug",
        "psync",
        "replconf",
        "sentinel|config",
    ];

    #[test]
    fn command_syntax_matches_arity_and_key_specs() {
        for spec in all() {
            let arguments = syntax::parse(spec);
            assert!(spec.syntax.is_empty() || !arguments.is_empty(), "{}: {:?} cannot be read", spec.name, spec.syntax);
            let is_container = |other: &Spec| other.name.split_once('|').is_some_and(|(name, _)| name == spec.name);
            if all().any(is_container) {
                continue;
            }
            let arity = (1 + spec.name.matches('|').count() + min_words(&arguments)) as i16;
            let arity = if varies(&arguments) { -arity } else { arity };
            // The arity of a module command is often less strict than its syntax, as it is in Redis.
            if !AS_DOCUMENTED.contains(&spec.name) && spec.group != Group::Module {
                assert_eq!(spec.arity, arity, "{} {}", spec.name, spec.syntax);
            }
            for (index, key) in spec.keys.iter().enumerate().filter(|(_, key)| !key.flags.has(KeyFlags::NOT_KEY)) {
                let found = uses_key_spec(&arguments, index) || key.begin == Begin::Unknown;
                assert!(found, "{}: no argument for key specification {index}", spec.name);
            }
        }
    }

    /// A request that follows the documented syntax of a command.
    struct Documented<'a> {
        rng: &'a mut Rng,
        words: Vec<String>,
        /// The positions of the arguments that the syntax describes as keys.
        keys: BTreeSet<usize>,
        /// The position of a `numkeys` argument whose list has not been written yet.
        count_at: Option<usize>,
        /// The length of every list in the request, so that XREAD has one ID per key.
        repeats: u64,
    }

    impl Documented<'_> {
        fn add(&mut self, argument: &Argument) {
            let count_at = self.count_at.take();
            if argument.optional && self.rng.below(2) == 0 {
                return;
            }
            if let Some(at) = count_at {
                self.words[at] = self.repeats.to_string();
            }
            for round in 0..if argument.multiple { self.repeats } else { 1 } {
                self.words.extend(argument.token.filter(|_| round == 0 || argument.multiple_token).map(str::to_owned));
                match argument.kind {
                    ArgumentType::PureToken => {}
                    ArgumentType::Block => argument.arguments.iter().for_each(|part| self.add(part)),
                    ArgumentType::OneOf => {
                        let choice = self.rng.index(argument.arguments.len());
                        self.add(&argument.arguments[choice]);
                    }
                    _ => self.add_value(argument),
                }
            }
        }

        fn add_value(&mut self, argument: &Argument) {
            // The type comes from the key specifications, so only the name reveals a key that they omit.
            let name = argument.name.trim_end_matches(|c: char| c.is_ascii_digit());
            if argument.kind == ArgumentType::Key || name.ends_with("key") || ["source", "destination"].contains(&name)
            {
                self.keys.insert(self.words.len());
            } else if name == "numkeys" {
                self.count_at = Some(self.words.len());
            }
            self.words.push("0".to_owned());
        }
    }

    /// Commands that take the name of a key without accessing the key through it.
    const ONLY_NAME_KEYS: [&str; 2] = ["cluster|keyslot", "ft.search"];
    /// Commands whose syntax allows key arguments that exclude each other. `getkeys.rs` tests them.
    const EXCLUSIVE_KEYS: [&str; 3] = ["georadius", "georadiusbymember", "migrate"];

    #[test]
    fn key_extraction_finds_the_documented_keys_of_every_command() {
        let (mut rng, mut faults) = (Rng::new(1), BTreeMap::new());
        for spec in all().filter(|spec| !ONLY_NAME_KEYS.contains(&spec.name) && !EXCLUSIVE_KEYS.contains(&spec.name)) {
            let arguments = syntax::parse(spec);
            for round in 0..60 {
                let words = spec.name.split('|').map(str::to_owned).collect();
                let mut request =
                    Documented { rng: &mut rng, words, keys: BTreeSet::new(), count_at: None, repeats: 1 + round % 3 };
                arguments.iter().for_each(|argument| request.add(argument));
                let Documented { words, keys, .. } = request;
                let argv = Argv::from_args(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
                let found: BTreeSet<usize> =
                    extract_keys(spec, Args::of(&argv)).into_iter().map(|(at, _)| at).collect();
                // Without `MOVABLEKEYS`, routing and cluster clients rely on the range that COMMAND reports.
                let (first, last, step) = spec.key_range(false);
                let last = if last < 0 { words.len() as i64 + last } else { last };
                let in_range = (first.max(1) as usize..=last as usize).step_by(step.max(1) as usize);
                if !spec.flags.has(MOVABLEKEYS) && !in_range.filter(|at| *at < words.len()).eq(found.iter().copied()) {
                    faults.insert(spec.name, format!("{}: the key range differs from {found:?}", words.join(" ")));
                }
                if found != keys {
                    faults.insert(spec.name, format!("{}: found {found:?}, expected {keys:?}", words.join(" ")));
                }
            }
        }
        assert!(faults.is_empty(), "{faults:#?}");
    }
}
