//! Finds the users and settings that a restart of a Redstart server would lose, by reading the server's files.
//!
//! Invariants: a server on another machine, or one whose files cannot be read, gets no finding. A finding is only a
//! note if the server's command line, which is unknown, may set the same value.

use std::fs;
use std::path::Path;

use redstart_server::commands::specs;
use redstart_store::acl::{self, Commands, RuleContext, line_rules};
use redstart_store::config::parse::Include;
use redstart_store::config::{AclPubsubDefault, Config, Loader, Mode, lookup, parse_lines};
use redstart_store::metrics::info::Info;

use super::{Finding, Permissions, Profile, SAVE_USERS, User, Users, is_missing_command, is_similar, parse_user};
use crate::cli::reply::Reply;
use crate::collector::Settings;

/// Returns the findings for a server, or `None` if it is unknown what a restart would load.
pub fn find(
    profile: &Profile,
    info: &Info,
    settings: &Settings,
    mut call: impl FnMut(&[&str]) -> Result<Reply, String>,
) -> Option<Vec<Finding>> {
    let (_, dir) = (info.text("redstart_version")?, settings.text("dir")?);
    let stats = Info::parse(call(&["INFO", "commandstats"]).ok()?.text()?);
    let has_run = |command| stats.text(&format!("cmdstat_{command}")).is_some();
    let lost = |what: String, advice: &str| {
        Finding::note(format!("a restart would lose {what}, unless the command line sets it"), advice)
    };
    let users = profile.users.iter().flatten();
    let path = info.text("config_file")?;
    if path.is_empty() {
        let is_lost = |name: &str| has_run("acl|setuser") && !settings.has("aclfile") && name != "default";
        let advice = "start the server with a configuration file, and save the user there";
        let names = users.map(|(name, _)| name).filter(|name| is_lost(name));
        return Some(names.map(|name| lost(format!("the user '{name}'"), advice)).collect());
    }
    // Without a change at run time, any difference from the files is deliberate.
    if !["config|set", "acl|setuser", "acl|deluser"].into_iter().any(has_run) {
        return None;
    }
    // A container or a tunnel can make a server appear local, although its paths mean other files here.
    let cwd = fs::read_link(format!("/proc/{}/cwd", info.text("process_id")?)).ok()?;
    if cwd != Path::new(dir) {
        return None;
    }
    match call(&["CLIENT", "INFO"]) {
        Ok(reply) if is_local_client(reply.text()?) => {}
        Err(why) if !is_missing_command(&why) => {
            let what = "it is unknown whether a restart would lose users or settings".to_owned();
            return Some(vec![Finding { what, advice: "the doctor needs +client|info".to_owned(), is_failure: true }]);
        }
        _ => return None,
    }
    // The command line may name the ACL file.
    let config = Config { aclfile: settings.text("aclfile")?.to_owned(), ..read_config(path, &cwd)? };
    let mut found = Vec::new();
    // `maxmemory` may be a percentage of the memory that is available to the server.
    for (name, value) in profile.settings.iter().filter(|(name, _)| **name != "maxmemory") {
        let saved = String::from_utf8(lookup(name.as_bytes())?.get(&config)).ok()?;
        if !is_similar(name, value, &saved) {
            found.push(lost(format!("{name} '{value}'"), "run CONFIG REWRITE"));
        }
    }
    // The present `acl-pubsub-default` may stem from the command line, so a restart uses it or that of the file.
    let defaults =
        [config.acl_pubsub_default == AclPubsubDefault::Allchannels, settings.is("acl-pubsub-default", "allchannels")];
    let [saved, other] = defaults.map(|all_channels| read_users(&config, &cwd, all_channels));
    let (Some(present), Some(saved), Some(other)) = (&profile.users, saved, other) else { return Some(found) };
    let is_saved =
        |name, user| [&saved, &other].iter().filter_map(|all| all.get(name)).any(|it| is_same(profile, it, user));
    let advice = format!("run {SAVE_USERS}");
    let failure = |what| Finding { what, advice: advice.clone(), is_failure: true };
    for (name, _) in users.filter(|(name, user)| !is_saved(*name, *user)) {
        let what = format!("the present definition of the user '{name}'");
        // With an ACL file, the command line cannot define users. It can only give `requirepass` to an open default user.
        let may_get_password = name == "default"
            && settings.has("requirepass")
            && saved.get(name).is_some_and(|user| user.passwords.contains("nopass"));
        let is_certain = !config.aclfile.is_empty() && !may_get_password;
        found.push(if is_certain { failure(format!("a restart would lose {what}")) } else { lost(what, &advice) });
    }
    let deleted = saved.keys().filter(|name| has_run("acl|deluser") && !present.contains_key(*name));
    found.extend(deleted.map(|name| failure(format!("a restart would bring back the deleted user '{name}'"))));
    Some(found)
}

fn is_same(profile: &Profile, a: &User, b: &User) -> bool {
    let difference = Permissions::compare([a, b].map(|user| (&user.permissions, &profile.commands)), true);
    a.is_enabled == b.is_enabled && a.passwords == b.passwords && difference.by_rules.is_empty()
}

/// Returns true if both ends of the connection that CLIENT INFO describes are on one machine.
fn is_local_client(reply: &[u8]) -> bool {
    let reply = String::from_utf8_lossy(reply);
    let host = |field| Some(reply.split(' ').find_map(|word| word.strip_prefix(field))?.rsplit_once(':')?.0);
    host("addr=").is_some_and(|client| client == "127.0.0.1" || Some(client) == host("laddr="))
}

/// Returns `None` if a file cannot be read. An `include` of a pattern counts as such a file.
fn read_config(path: &str, cwd: &Path) -> Option<Config> {
    let mut loader = Loader::new(Mode::Server).with_available_memory(u64::from(u32::MAX));
    let mut is_complete = true;
    let mut read = |include: Include<'_>| {
        let text = fs::read(cwd.join(include.pattern));
        is_complete &= text.is_ok();
        Ok(vec![(include.pattern.to_owned(), text.unwrap_or_default())])
    };
    parse_lines(&fs::read(path).ok()?, path, &mut loader, &mut read);
    is_complete.then(|| loader.finish().config)
}

/// Returns the users that the server would have after a restart.
fn read_users(config: &Config, cwd: &Path, all_channels: bool) -> Option<Users> {
    let commands = Commands::new(specs::all());
    let context = RuleContext { commands: &commands, all_channels };
    let mut users = vec![acl::User::default_user(context)];
    if !config.aclfile.is_empty() {
        let text = fs::read(cwd.join(&config.aclfile)).ok()?;
        users.extend(acl::users::read_file(&text, "", context).ok()?);
    }
    let is_default = |user: &acl::User| *user.name == *acl::users::DEFAULT;
    for user in users.iter_mut().filter(|user| is_default(user)) {
        user.apply_requirepass(&config.requirepass, &[]);
    }
    for line in &config.user {
        let (name, words) = line.words.split_first()?;
        let (mut user, rules) = (acl::User::new(name, context), line_rules(words).ok()?);
        rules.iter().try_for_each(|rule| user.apply(context, rule)).ok()?;
        if is_default(&user) {
            user.apply_requirepass(&config.requirepass, &rules);
        }
        users.push(user);
    }
    let describe = |user: &acl::User| {
        let mut line = Vec::new();
        user.describe(&mut line);
        parse_user(&line)
    };
    users.iter().map(describe).collect()
}
