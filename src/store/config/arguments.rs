//! Converts the server's command line to configuration text.
//!
//! Finds the configuration file argument and the `-` that selects standard input. Each `--name` and its values become
//! one line, which `parse_lines` reads after the file. The caller first removes options that select an action
//! (`--version`, `--check-config`, ...).
//!
//! Invariants: a `--name` that has no value yet takes the next argument as its value, even if that argument starts with
//! `--`. Values are quoted, so a value cannot inject another line.
//!
//! Counterpart in C Redis: the argument loop of `main`.

use redstart_base::quote;

/// The parsed command line, excluding the program name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    pub file: Option<Vec<u8>>,
    /// Whether to read configuration from standard input, after the file.
    pub stdin: bool,
    /// The `--name value` options, converted to configuration lines. They are read after the file and standard input.
    pub options: Vec<u8>,
}

/// Splits `args` into the configuration file, the standard input flag and the option lines.
pub fn command_line<A: AsRef<[u8]>>(args: &[A]) -> CommandLine {
    let mut line = CommandLine::default();
    let mut value_expected = false;
    for (index, arg) in args.iter().map(AsRef::as_ref).enumerate() {
        let next = args.get(index + 1).map(AsRef::as_ref);
        let is_first_or_last = index == 0 || next.is_none();
        if index == 0 && !arg.starts_with(b"-") {
            // An empty argument, such as a quoted unset shell variable, means no file.
            line.file = Some(arg.to_vec()).filter(|name| !name.is_empty());
        } else if arg == b"-" && is_first_or_last {
            line.stdin = true;
        } else if !value_expected && arg.starts_with(b"--") {
            value_expected = line.start_option(arg, next);
        } else {
            quote::repr(&mut line.options, arg);
            line.options.push(b' ');
            value_expected = false;
        }
    }
    line
}

impl CommandLine {
    /// Starts a configuration line for the argument `--name` or `"--name value"`. Returns true if the next argument
    /// must be taken as the option's value.
    fn start_option(&mut self, arg: &[u8], next: Option<&[u8]>) -> bool {
        if !self.options.is_empty() {
            self.options.push(b'\n');
        }
        self.options.extend(&arg[2..]);
        self.options.push(b' ');
        let is_name_only = quote::split_args(arg).is_some_and(|words| words.len() == 1);
        let no_value_follows = next.is_none_or(|next| next.starts_with(b"--"));
        // Quirk: `--save` may have no value, as older Redis releases allowed (see
        // `save_and_sentinel_may_lack_a_value`).
        if is_name_only && no_value_follows && arg.eq_ignore_ascii_case(b"--save") {
            self.options.extend(b"\"\"");
            return false;
        }
        is_name_only && !(no_value_follows && arg.eq_ignore_ascii_case(b"--sentinel"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(args: &[&str]) -> String {
        String::from_utf8(command_line(args).options).unwrap()
    }

    #[test]
    fn first_argument_without_dash_is_the_config_file() {
        let line = command_line(&["redis.conf", "--port", "6380", "-"]);
        assert_eq!(line.file.as_deref(), Some(&b"redis.conf"[..]));
        assert!(line.stdin);
        assert_eq!(line.options, b"port \"6380\" ");
        assert!(command_line(&["-"]).stdin);
        assert!(!command_line(&["--requirepass", "-", "--port", "1"]).stdin);
        assert_eq!(command_line::<&str>(&[]), CommandLine::default());
        assert_eq!(command_line(&["", "--port", "1"]), command_line(&["--port", "1"]));
    }

    #[test]
    fn option_accepts_multiple_values() {
        assert_eq!(options(&["--save", "900", "1", "--port", "1"]), "save \"900\" \"1\" \nport \"1\" ");
        assert_eq!(
            options(&["x", "loglevel", "verbose", "--maxmemory '7mb'"]),
            "\"loglevel\" \"verbose\" \nmaxmemory '7mb' "
        );
    }

    #[test]
    fn option_without_value_consumes_next_argument() {
        assert_eq!(options(&["--port", "--bla", "--loglevel", "verbose"]), "port \"--bla\" \nloglevel \"verbose\" ");
        assert_eq!(options(&["--a", "--b", "--c"]), "a \"--b\" \nc ");
        assert_eq!(options(&["--port 1", "--loglevel debug"]), "port 1 \nloglevel debug ");
    }

    #[test]
    fn save_and_sentinel_may_lack_a_value() {
        assert_eq!(options(&["--save", "--port", "1"]), "save \"\" \nport \"1\" ".replace("\"\" ", "\"\""));
        assert_eq!(options(&["--port", "1", "--save"]), "port \"1\" \nsave \"\"");
        assert_eq!(options(&["--save", ""]), "save \"\" ");
        assert_eq!(options(&["--sentinel", "--port", "1"]), "sentinel \nport \"1\" ");
        assert_eq!(options(&["--a", "--save", "--save", ""]), "a \"--save\" \nsave \"\" ");
    }

    #[test]
    fn option_value_cannot_inject_a_line() {
        assert_eq!(options(&["--requirepass", "a\nport 1"]), "requirepass \"a\\nport 1\" ");
    }
}
