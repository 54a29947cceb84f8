//! Tests of the ACL rule language, using a small command table.

use std::assert_matches;

use redstart_base::millis::Millis;

use super::log::{AccessLog, Context, Denial, Reason};
use super::user::{allows_subscriptions, merge_selectors};
use super::users::read_file;
use super::*;
use crate::spec::{ADMIN, Categories, FAST, Flags, Group, KeyFlags, LOADING, NO_AUTH, READONLY, Spec, WRITE};

const fn spec(name: &'static str, flags: Flags, acl: Categories) -> Spec {
    Spec { name, flags, acl, group: Group::Generic, ..Spec::BASE }
}

static SPECS: [Spec; 9] = [
    spec("config", Flags::NONE, Categories::NONE),
    spec("set", WRITE, Categories::STRING),
    spec("get", READONLY.or(FAST), Categories::STRING),
    spec("config|set", ADMIN, Categories::NONE),
    spec("config|get", ADMIN, Categories::NONE),
    spec("hset", WRITE.or(FAST), Categories::HASH),
    spec("hello", LOADING.or(NO_AUTH).or(FAST), Categories::CONNECTION),
    spec("select", FAST, Categories::CONNECTION),
    spec("hget", READONLY.or(FAST), Categories::HASH),
];

fn commands() -> Commands {
    Commands::new(SPECS.iter())
}

/// Applies `rules` to a new user. Returns the user and the error of the first rejected rule.
fn build_user(commands: &Commands, rules: &[&str]) -> (User, Option<&'static str>) {
    let grammar = RuleContext { commands, all_channels: false };
    let mut user = User::new(b"bob", grammar);
    let error = rules.iter().find_map(|rule| user.apply(grammar, rule.as_bytes()).err());
    (user, error.map(RuleError::message))
}

fn described(rules: &[&str]) -> String {
    let commands = commands();
    let (user, error) = build_user(&commands, rules);
    assert_eq!(error, None, "{rules:?}");
    let text = rules_of(&user);
    // Applying the rules that `describe` printed must recreate the same user.
    let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
    let rules = merge_selectors(&words).unwrap();
    let grammar = RuleContext { commands: &commands, all_channels: false };
    let mut again = User::new(b"bob", grammar);
    rules.iter().for_each(|rule| again.apply(grammar, rule).unwrap());
    assert_eq!(rules_of(&again), text);
    text
}

fn rules_of(user: &User) -> String {
    let mut line = Vec::new();
    user.describe(&mut line);
    String::from_utf8(line).unwrap().splitn(3, ' ').last().unwrap().to_owned()
}

fn rule_error(rules: &[&str]) -> &'static str {
    build_user(&commands(), rules).1.unwrap_or_else(|| panic!("expected {rules:?} to be rejected"))
}

#[test]
fn user_description_round_trips() {
    let cases: [(&[&str], &str); 12] = [
        (&[], "off resetchannels -@all"),
        (&["on", ">x"], "on #2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881 resetchannels -@all"),
        (&["on", ">x", ">x", "<x", "nopass"], "on nopass resetchannels -@all"),
        (&["nopass", "resetpass", "skip-sanitize-payload"], "off skip-sanitize-payload resetchannels -@all"),
        (&["+@all", "reset"], "off sanitize-payload resetchannels -@all"),
        (&["allkeys", "allchannels", "allcommands"], "off ~* &* +@all"),
        (&["%R~a", "%w~a", "%W~b", "%RW~c", "%R"], "off ~a %W~b ~c %R~ resetchannels -@all"),
        (&["resetchannels", "&a", "&b", "&a"], "off resetchannels &a &b -@all"),
        (&["+get", "(~a +set)", "(&*)"], "off resetchannels -@all +get (~a resetchannels -@all +set) (&* -@all)"),
        (&["(~a)", "clearselectors"], "off resetchannels -@all"),
        (&["+select|0", "+select|1", "+select|0"], "off resetchannels -@all +select|1 +select|0"),
        (&["+select|0", "+select"], "off resetchannels -@all +select"),
    ];
    for (rules, expected) in cases {
        assert_eq!(described(rules), expected, "{rules:?}");
    }
}

#[test]
fn command_rules_are_described_as_given() {
    let cases: [(&[&str], &str); 13] = [
        (&["+@all", "-@hash"], "+@all -@hash"),
        (&["+hget", "+hset"], "-@all +hget +hset"),
        (&["+@hash", "-@admin", "+get"], "-@all +@hash -@admin +get"),
        (&["-@hash", "+@HASH", "+@hash"], "-@all +@hash"),
        (&["+GET", "-hset", "+hset", "-get"], "-@all +hset -get"),
        (&["+@all", "-config|set"], "+@all -config|set"),
        (&["+@all", "-config", "+config|get"], "+@all -config +config|get"),
        (&["+config|get", "-config|set", "+config"], "-@all +config"),
        (&["+select|0", "-select"], "-@all -select"),
        (&["+get", "-@all"], "-@all"),
        (&["-get", "allcommands"], "+@all"),
        (&["+@all", "-get", "+get"], "+@all +get"),
        (&["-@all", "-@admin"], "-@all -@admin"),
    ];
    for (rules, expected) in cases {
        assert_eq!(described(rules), format!("off resetchannels {expected}"), "{rules:?}");
    }
}

#[test]
fn invalid_rules_return_redis_error_messages() {
    let syntax = "Syntax error";
    let unknown = "Unknown command or category name in ACL";
    let hash = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
    let cases = [
        ("nonsense", syntax),
        ("%~", syntax),
        ("%", syntax),
        ("%RR~a", syntax),
        ("%X~a", syntax),
        ("~a b", syntax),
        ("&a\tb", syntax),
        (")", syntax),
        (" () ", syntax),
        ("(on)", syntax),
        ("+select|", syntax),
        ("+", unknown),
        ("+|x", unknown),
        ("+nosuch", unknown),
        ("-config|nosuch", unknown),
        ("+config|nosuch", unknown),
        ("+get|a|b", unknown),
        ("+@nosuch", unknown),
        ("-select|0", unknown),
        ("+config|get|x", "Allowing first-arg of a subcommand is not supported"),
        ("<x", "The password you are trying to remove from the user does not exist"),
        ("#abc", hash),
        ("!abc", hash),
    ];
    for (rule, expected) in cases {
        assert_eq!(rule_error(&[rule]), expected, "{rule}");
    }
    assert_eq!(rule_error(&[&format!("#{}", "A".repeat(64))]), hash);
    for rule in ["db=", "db=,0", "db=0,", "db=0,,1", "db=a", "db=1-"] {
        assert_eq!(rule_error(&[rule]), "Syntax error", "{rule}");
    }
    for rule in ["db=-1", "db=2147483648", "db=0,99999999999999999999"] {
        assert_eq!(rule_error(&[rule]), "The provided database ID is out of range", "{rule}");
    }
    assert!(rule_error(&["~*", "~a"]).starts_with("Adding a pattern after the * pattern is not valid ('allkeys'"));
    assert!(rule_error(&["&*", "&a"]).starts_with("Adding a pattern after the * pattern is not valid ('allchannels'"));
}

#[test]
fn merge_selectors_joins_parenthesized_words() {
    let merge = |words: &[&str]| {
        merge_selectors(words).map(|all| all.into_iter().map(|w| String::from_utf8(w).unwrap()).collect())
    };
    assert_eq!(
        merge(&["on", "(~a", "+get)", "(x)"]),
        Ok(vec!["on".to_owned(), "(~a +get)".to_owned(), "(x)".to_owned()])
    );
    assert_eq!(merge(&["(", "~a", ")"]), Ok(vec!["( ~a )".to_owned()]));
    assert_eq!(merge(&["on", "(~a", "+get"]), Err::<Vec<String>, _>(1));
}

const READ: KeyFlags = KeyFlags::RO.or(KeyFlags::ACCESS);
const CHANGE: KeyFlags = KeyFlags::RW.or(KeyFlags::UPDATE);

fn build_request<'a>(commands: &Commands, line: &'a str, flags: KeyFlags) -> Request<'a> {
    let mut words = line.split(' ');
    let command = commands.find(words.next().unwrap().as_bytes()).unwrap();
    let args: Vec<&[u8]> = words.map(str::as_bytes).collect();
    let keys = (1..).zip(&args).map(|(at, name)| KeyArg { at, name, flags }).collect();
    Request { command, first_arg: args.first().copied(), databases: Vec::new(), keys, channels: Vec::new() }
}

#[test]
fn request_must_be_allowed_by_a_single_selector() {
    let commands = commands();
    let (user, _) = build_user(&commands, &["%R~r*", "+get", "(%W~w* +set +get)", "(~rw* +@string)"]);
    let may = |line: &str, flags| user.check(&commands, &build_request(&commands, line, flags));
    assert_eq!(may("get r1", READ), Ok(()));
    assert_eq!(may("set r1", CHANGE), Err(Denied::Key(1)));
    assert_eq!(may("set w1", CHANGE), Ok(()));
    assert_eq!(may("get w1", READ), Err(Denied::Key(1)));
    assert_eq!(may("set rw1", CHANGE.or(READ)), Ok(()));
    assert_eq!(may("hget r1", READ), Err(Denied::Command));
    // An existence check is allowed with either read or write access to the key.
    assert_eq!(may("get w1", KeyFlags::RO), Ok(()));
    // If every selector denies the request, the error comes from the selector that got furthest through the keys.
    assert_eq!(may("get r1 rw2 w3", READ), Err(Denied::Key(3)));
    assert_eq!(may("hello 3", KeyFlags::NOT_KEY), Err(Denied::Key(1)), "keys of NO_AUTH commands are still checked");
}

#[test]
fn first_arg_rule_allows_only_that_argument() {
    let commands = commands();
    let (user, _) = build_user(&commands, &["~*", "+select|zero"]);
    let may = |line: &str| user.check(&commands, &build_request(&commands, line, READ));
    assert_eq!(may("select ZERO"), Ok(()));
    assert_eq!(may("select one"), Err(Denied::Command));
    assert_eq!(commands.first_arg_rules(b"(+select|a +config|get +get -get|b)"), [b"select|a"]);
}

#[test]
fn channel_patterns_are_compared_literally() {
    let commands = commands();
    let (user, _) = build_user(&commands, &["+@all", "&a*", "&b"]);
    let may = |name: &str, is_pattern| {
        let channel = ChannelArg { at: 1, name: name.as_bytes(), is_pattern };
        let command = commands.find(b"get").unwrap();
        let request =
            Request { command, first_arg: None, databases: Vec::new(), keys: Vec::new(), channels: vec![channel] };
        user.check(&commands, &request).is_ok()
    };
    assert!(may("abc", false) && may("b", false) && may("a*", true));
    assert!(!may("c", false) && !may("ab*", true) && !may("*", true));
}

#[test]
fn revoked_channels_are_detected() {
    let commands = commands();
    let user = |rules: &[&str]| build_user(&commands, rules).0;
    let left = |before: &[&str], now: &[&str]| User::channels_after_revocation(&user(before), &user(now));
    assert_eq!(left(&["&a"], &["&a", "&b"]), None);
    assert_eq!(left(&["&a"], &["&*"]), None);
    let kept = left(&["&*"], &["&a*"]).unwrap();
    assert!(allows_subscriptions(&kept, [(b"abc".as_slice(), false), (b"a*", true)].into_iter()));
    assert!(!allows_subscriptions(&kept, [(b"abc".as_slice(), false), (b"ab*", true)].into_iter()));
    assert_eq!(left(&["&a", "&b"], &["&b"]), Some(vec![b"b".as_slice().into()]));
}

#[test]
fn auth_requires_exact_password_and_enabled_user() {
    let commands = commands();
    let (mut user, _) = build_user(&commands, &["on", ">one", ">two"]);
    assert!(user.accepts(b"one") && user.accepts(b"two"));
    assert!(!["", "o", "one ", "One", "onetwo", "one\0"].iter().any(|other| user.accepts(other.as_bytes())));
    user.set_only_password(b"three");
    assert!(user.accepts(b"three") && !user.accepts(b"one"));
    user.set_only_password(b"");
    assert!(user.accepts(b"anything"));
    user.enabled = false;
    assert!(!user.accepts(b"anything"));
}

#[test]
fn acl_file_loads_atomically_and_reports_all_errors() {
    let commands = commands();
    let grammar = RuleContext { commands: &commands, all_channels: false };
    let users = read_file(b"\r\nuser a on >x \n # user c on\n\tuser b on (+get ~x)\n", "f", grammar).unwrap();
    assert_eq!(users.iter().map(|user| &*user.name).collect::<Vec<_>>(), [b"a", b"b"]);
    assert!(
        read_file(b"role reader +get\n", "f", grammar).unwrap_err().starts_with(b"f:1: roles were added in Valkey 9.2")
    );
    let text = b"user a on\nfoo\nuser b ~* ~b zz\nuser c +no +no2 (\nuser d +no x\nuser a off\nuser\n";
    let errors = String::from_utf8(read_file(text, "f", grammar).unwrap_err()).unwrap();
    let all_keys = RuleError::AllKeys.message();
    assert_eq!(
        errors,
        format!(
            "f:2 should start with user keyword followed by the username. f:3: {all_keys}. f:4: Unmatched parenthesis \
             in selector definition.f:5: Error in applying operation '+no': Unknown command or category name in ACL. \
             f:5: Syntax error. WARNING: Duplicate user 'a' found on line 6. f:7 should start with user keyword \
             followed by the username. WARNING: ACL errors detected, so all users keep their current rules"
        )
    );
}

#[test]
fn acl_file_accepts_tabs_and_the_commands_of_redis_6() {
    let commands = commands();
    let read = |text: &str| read_file(text.as_bytes(), "f", RuleContext { commands: &commands, all_channels: false });
    let clean = read("user a on >x ~k +get (+set ~j)").unwrap();
    for text in [
        "user a on >x\t~k\t+get\t(+set\t~j)",
        "user\ta\ton\t>x\t~k\t+get\t(+set\t~j)",
        "user \t a on >x\t ~k +post +get -host: (+set ~j) -stralgo",
    ] {
        assert_eq!(read(text).unwrap(), clean, "{text}");
    }
    assert_eq!(&*read("user  on").unwrap()[0].name, b"");
}

#[test]
fn acl_file_names_typing_errors_and_keeps_passwords() {
    let commands = commands();
    let read = |text: &str| read_file(text.as_bytes(), "f", RuleContext { commands: &commands, all_channels: false });
    for (password, cause) in
        [("pw\t~*", "a tab"), ("pw\u{a0}", "invisible"), ("\u{201c}pw\u{201d}", "curly quotes"), ("\"pw\"", "quotes")]
    {
        let text = format!("# \u{201c}note\u{201d}\nuser a on >{password} +get\n");
        assert!(read(&text).unwrap()[0].accepts(password.as_bytes()), "{text}");
        let warnings = file_syntax::warnings(text.as_bytes(), "f");
        assert_matches!(&warnings[..], [it] if it.line == 2 && it.reason.contains(cause), "{warnings:?}");
    }
    assert_eq!(file_syntax::warnings(b"user a on >it's#1\" ~* +get", "f"), []);
    for (text, cause) in [("user\u{a0}a on", "f:1: an invisible character"), ("user a on # mine", "f:1: a comment")] {
        assert!(String::from_utf8(read(text).unwrap_err()).unwrap().contains(cause), "{text}");
    }
}

#[test]
fn default_user_survives_replace_and_remove() {
    let commands = commands();
    let grammar = RuleContext { commands: &commands, all_channels: false };
    let mut users = Users::new(grammar);
    users.default_user_mut().enabled = false;
    let first = users.put(User::new(b"a", grammar));
    assert_eq!(users.remove(b"default"), None);
    let dropped = users.put(User::new(b"b", grammar));
    let before = users.replace(vec![User::new(b"a", grammar)], User::default_user(grammar));
    assert!(users.default_user().enabled && users.default_user().is_unrestricted());
    assert_eq!((users.find(b"a"), users.find(b"b")), (Some(first), None));
    assert!(users.get(dropped).is_none() && &*before[&dropped].name == b"b");
    assert_eq!(users.remove(b"a").is_some(), users.find(b"a").is_none());
    users.replace(vec![User::new(b"default", grammar)], User::default_user(grammar));
    assert!(!users.default_user().enabled);
}

#[test]
fn acl_log_groups_matching_denials_within_a_minute() {
    let mut log = AccessLog::default();
    let denial = |object: &str| Denial {
        reason: Reason::Key,
        context: Context::TopLevel,
        object: object.as_bytes().to_vec(),
        username: b"bob".to_vec(),
        client: b"id=1".to_vec(),
    };
    log.add(denial("a"), Millis(0), 3);
    log.add(denial("b"), Millis(1), 3);
    log.add(denial("a"), Millis(60_000), 3);
    log.add(denial("a"), Millis(120_001), 3);
    let seen = |log: &AccessLog| -> Vec<(u64, u64, i64, i64)> {
        log.entries().map(|entry| (entry.id, entry.count, entry.created.0, entry.updated.0)).collect()
    };
    assert_eq!(seen(&log), [(2, 1, 120_001, 120_001), (0, 2, 0, 60_000), (1, 1, 1, 1)]);
    log.add(denial("c"), Millis(120_002), 3);
    assert_eq!(seen(&log).iter().map(|entry| entry.0).collect::<Vec<_>>(), [3, 2, 0]);
    log.clear();
    assert_eq!(log.entries().len(), 0);
}
