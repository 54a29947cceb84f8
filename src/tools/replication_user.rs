//! The doctors' finding about the ACL user as which cluster nodes replicate from each other.
//!
//! A replica that may not run CLUSTER MYID syncs normally, until an empty node takes its master's address. A permission
//! that only a replica lacks is missed only after its promotion.

use std::collections::BTreeSet;

use super::cli::reply::Reply;
use super::collector::Settings;
use super::profile::{Finding, is_missing_command};

/// Each permission, with a request that needs it.
const PERMISSIONS: [(&str, &[&str]); 3] =
    [("+replconf", &["REPLCONF"]), ("+psync", &["PSYNC", "?", "-1"]), ("+cluster|myid", &["CLUSTER", "MYID"])];

/// Returns the user as which a node logs in to its master, or `None` if that is unknown.
pub fn of(settings: &Settings) -> Option<&str> {
    let user = settings.text("masteruser")?;
    Some(if user.is_empty() || !settings.has("masterauth") { "default" } else { user })
}

/// Returns a finding for each of `users` that lacks a permission on a node. `call` sends a
/// request to that node, and returns an error reply as `Err`.
pub fn check(users: &BTreeSet<&str>, mut call: impl FnMut(&[&str]) -> Result<Reply, String>) -> Vec<Finding> {
    users.iter().filter_map(|user| check_user(user, &mut call)).collect()
}

fn check_user(user: &str, call: &mut impl FnMut(&[&str]) -> Result<Reply, String>) -> Option<Finding> {
    let mut missing = Vec::new();
    for (permission, request) in PERMISSIONS {
        match call(&[&["ACL", "DRYRUN", user], request].concat()) {
            Ok(reply) if reply.text() == Some(b"OK") => {}
            Ok(_) => missing.push(permission),
            // The default user is rarely restricted, and servers before Redis 7.0 have no ACL DRYRUN.
            Err(_) if user == "default" => return None,
            Err(why) => {
                let what = format!("the permissions of the replication user '{user}' cannot be checked: {why}");
                let advice = "the user must exist on every node, and the doctor needs +acl|dryrun".to_owned();
                return Some(Finding { what, advice, is_failure: !is_missing_command(&why) });
            }
        }
    }
    let (result, is_failure) = match missing[..] {
        [] => return None,
        ["+cluster|myid"] => {
            ("a Redstart replica cannot notice that an empty node has taken this node's address", false)
        }
        _ => ("replication from this node fails", true),
    };
    let (list, quoted) = (missing.join(" "), missing.join("' '"));
    Some(Finding {
        what: format!("the replication user '{user}' lacks the ACL permission {list}, so {result}"),
        advice: format!("run ACL SETUSER {user} '{quoted}', then CONFIG REWRITE, or ACL SAVE with an aclfile"),
        is_failure,
    })
}
