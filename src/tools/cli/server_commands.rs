//! Commands that the server has but redis-cli's built-in table lacks, such as those of modules or newer releases.
//!
//! Fetches their names and arguments with COMMAND LIST and COMMAND DOCS, for hints and completion. If the server
//! rejects these queries, only the hints are missing.
//!
//! Counterpart in C Redis: `cliInitHelp` (7.2), which fetches all commands.

use redstart_server::commands::specs;

use super::client::Client;
use super::help;
use super::reply::Reply;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCommand {
    /// The lowercase name. A subcommand has the form `command|subcommand`.
    pub name: String,
    pub arguments: Vec<String>,
}

fn text(reply: &Reply) -> Option<String> {
    reply.text().map(|text| String::from_utf8_lossy(text).into_owned())
}

pub fn fetch(client: &mut Client) -> Vec<ServerCommand> {
    let is_known = |name: &String| specs::all().any(|spec| spec.name == name);
    let Ok(list) = client.call(&[b"COMMAND", b"LIST"]) else { return Vec::new() };
    let names = list.elements().iter().filter_map(text).map(|name| name.to_ascii_lowercase());
    let names: Vec<String> = names.filter(|name| !is_known(name)).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let words: Vec<&[u8]> =
        [b"COMMAND".as_slice(), b"DOCS"].into_iter().chain(names.iter().map(String::as_bytes)).collect();
    client.call(&words).map_or(Vec::new(), |docs| parse_docs(&docs))
}

/// Parses a COMMAND DOCS reply, which alternates names and descriptions.
fn parse_docs(docs: &Reply) -> Vec<ServerCommand> {
    let commands = docs.elements().as_chunks::<2>().0.iter().filter_map(|pair| {
        let arguments =
            pair[1].field("arguments").map_or(&[][..], Reply::elements).iter().map(format_argument).collect();
        Some(ServerCommand { name: text(&pair[0])?.to_ascii_lowercase(), arguments })
    });
    commands.collect()
}

fn format_argument(argument: &Reply) -> String {
    let of_parts = |between: &str| {
        let parts = argument.field("arguments").map_or(&[][..], Reply::elements);
        parts.iter().map(format_argument).collect::<Vec<_>>().join(between)
    };
    let string_field = |name: &str| argument.field(name).and_then(text);
    let value = match string_field("type").as_deref() {
        Some("pure-token") => String::new(),
        Some("oneof") => of_parts("|"),
        Some("block") => of_parts(" "),
        _ => string_field("display_text").or_else(|| string_field("name")).unwrap_or_default(),
    };
    let flags = argument.field("flags").map_or(&[][..], Reply::elements);
    let has = |flag: &str| flags.iter().any(|found| found.text() == Some(flag.as_bytes()));
    let syntax = help::ArgumentSyntax {
        optional: has("optional"),
        multiple: has("multiple"),
        multiple_token: has("multiple_token"),
        is_choice: string_field("type").as_deref() == Some("oneof"),
        token: string_field("token"),
    };
    syntax.format(&value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_parsed_from_command_docs() {
        let docs = b"%1\r\n+FT.X\r\n%2\r\n+summary\r\n+s\r\n+arguments\r\n*3\r\n\
            %2\r\n+name\r\n+index\r\n+type\r\n+string\r\n\
            *6\r\n+name\r\n+n\r\n+type\r\n+pure-token\r\n+token\r\n+NX\r\n\
            %5\r\n+name\r\n+q\r\n+type\r\n+block\r\n+token\r\n+BY\r\n+flags\r\n~2\r\n+optional\r\n+multiple\r\n\
            +arguments\r\n*2\r\n%2\r\n+name\r\n+a\r\n+type\r\n+key\r\n%2\r\n+name\r\n+b\r\n+type\r\n+integer\r\n";
        let found = parse_docs(&Reply::parse(docs).expect("a reply"));
        let arguments = ["index", "NX", "[BY a b [a b ...]]"].map(str::to_owned).to_vec();
        assert_eq!(found, [ServerCommand { name: "ft.x".to_owned(), arguments }]);
        assert_eq!(parse_docs(&Reply::Error(b"ERR no".to_vec())), []);
    }
}
