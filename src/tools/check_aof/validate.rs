//! `CommandValidator`: checks whether the server would accept a command when it loads the AOF.
//!
//! Checks the name and argument count against the server's command table, and the stricter number syntax that the
//! server's reader requires. Argument values are not checked. The server's configuration is not available, so a renamed
//! command is reported as unknown.
//!
//! Counterpart in C Redis: the command lookup in `loadSingleAppendOnlyFile`. Redis's checker has no such check.

use redstart_base::num;
use redstart_server::commands::specs;
use redstart_store::spec::Table;
use redstart_store::spec::table::LookupError;

use super::scan::Command;
use crate::printable;

pub struct CommandValidator {
    table: Table,
}

impl CommandValidator {
    pub fn new() -> CommandValidator {
        CommandValidator { table: specs::table() }
    }

    /// Returns the reason why this command would abort the server's startup, if there is one.
    pub fn load_error(&self, command: &Command) -> Option<String> {
        let Some(argc) = usize::try_from(command.argc).ok().filter(|argc| *argc > 0) else {
            return Some("a command without a name".to_owned());
        };
        let name = printable(&command.name);
        match self.table.lookup(&command.name, command.first.as_deref()) {
            Err(LookupError::UnknownCommand) => Some(format!("unknown command '{name}'")),
            Err(LookupError::UnknownSubcommand) => {
                let first = command.first.as_deref().unwrap_or_default();
                Some(format!("unknown subcommand '{}' of '{name}'", printable(first)))
            }
            Ok(entry) if !entry.spec.arity_fits(argc) => {
                Some(format!("wrong number of arguments for '{name}': {}", argc - 1))
            }
            Ok(entry) if !entry.spec.belongs_in_aof(entry.is_data) => Some(format!("'{name}' is not a write command")),
            Ok(entry) if entry.spec.name == "select" && !is_number(command.first.as_deref()) => {
                Some("invalid database number".to_owned())
            }
            Ok(_) if command.noncanonical => Some(format!("a length prefix in '{name}' is not a plain decimal number")),
            Ok(_) => None,
        }
    }
}

/// Returns true for any unsigned integer. The range is not checked, because the number of databases is configurable.
fn is_number(text: Option<&[u8]>) -> bool {
    text.is_some_and(|text| num::parse_u64(text).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_validated_like_the_aof_loader() {
        let validator = CommandValidator::new();
        let refusal = |argc, name: &str, first: Option<&str>| {
            let first = first.map(|first| first.as_bytes().to_vec());
            validator.load_error(&Command {
                at: 0,
                argc,
                name: name.as_bytes().to_vec(),
                first,
                noncanonical: argc == 9,
            })
        };
        assert_eq!(refusal(3, "SET", Some("k")), None);
        assert_eq!(refusal(5, "xgroup", Some("create")), None);
        assert_eq!(refusal(2, "SET", Some("k")).unwrap(), "wrong number of arguments for 'SET': 1");
        assert_eq!(refusal(3, "SEU", Some("k")).unwrap(), "unknown command 'SEU'");
        assert_eq!(refusal(5, "XGROUP", Some("creatf")).unwrap(), "unknown subcommand 'creatf' of 'XGROUP'");
        assert_eq!(refusal(1, "PING", None).unwrap(), "'PING' is not a write command");
        let odd = "a length prefix in 'DEL' is not a plain decimal number";
        assert_eq!((refusal(8, "DEL", Some("k")), refusal(9, "DEL", Some("k")).as_deref()), (None, Some(odd)));
        assert_eq!(refusal(0, "", None).unwrap(), "a command without a name");
    }
}
