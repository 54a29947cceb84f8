//! [`Denials`]: the ACL permissions that an instance denies this sentinel.
//!
//! Every denied request is logged, and SENTINEL DOCTOR names its permission. FAILOVER, which Redis sentinels do not
//! send, is needed only during a failover, so the sentinel tests it in advance.
//!
//! Invariant: a test changes nothing, because a server checks permissions before it rejects the invalid argument.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;
use redstart_base::resp::reader::Element;

use super::core::{Facts, Level, Sentinel};
use super::instance::InstanceId;
use super::instance_link::{HELLO_CHANNEL, PendingRequest};

/// A denied test is repeated after this many INFO periods. By default, the server then adds it to the same entry of its
/// ACL LOG.
const RETEST_PERIODS: i64 = 3;

#[derive(Debug, Default)]
pub(super) struct Denials {
    /// The commands whose last request on this connection was denied, each with the ACL rule that would permit it.
    rules: BTreeMap<String, String>,
    tested_at: Option<Millis>,
}

/// Returns the name of a request's command in ACL rules.
pub(super) fn acl_name(request: &[Vec<u8>]) -> String {
    let has_subcommand = [&b"CLIENT"[..], b"CONFIG", b"SCRIPT", b"SENTINEL"].contains(&&request[0][..]);
    let words = &request[..1 + usize::from(has_subcommand)];
    String::from_utf8_lossy(&words.join(&b'|')).to_ascii_lowercase()
}

impl Sentinel {
    /// Tests the permissions that are needed only later: all on a new connection, and then those that were denied.
    pub(super) fn test_permissions(&mut self, facts: &Facts, instance: InstanceId) {
        if !self.may_send(instance, "failover") {
            return;
        }
        let period = RETEST_PERIODS * self.times.info_period;
        let Some(link) = self.instance_link_of(instance).and_then(|key| self.instance_links.get_mut(&key)) else {
            return;
        };
        if link.connected_at().is_none() || link.denials.tested_at.is_some_and(|at| facts.now.since(at) < period) {
            return;
        }
        let is_first = link.denials.tested_at.replace(facts.now).is_none();
        let denied: Vec<String> = link.denials.rules.keys().cloned().collect();
        let is_due = |command: &str| is_first || denied.iter().any(|other| other == command);
        if let InstanceId::Peer(..) = instance {
            if is_due("sentinel|doctor") {
                self.probe_lease_support(instance);
            }
        } else if self.credentials(instance).0.is_some() && is_due("failover") {
            // A test counts as an error in the server's statistics, so it is not sent for the default user.
            self.send_request(
                instance,
                PendingRequest::Ignored,
                vec![b"FAILOVER".to_vec(), b"PERMISSION-TEST".to_vec()],
            );
        }
    }

    /// Records whether `reply` denies `command`, and logs a new denial.
    pub(super) fn record_permission(&mut self, instance: InstanceId, command: &str, reply: Element<'_>) {
        let Some(link) = self.instance_link_of(instance).and_then(|key| self.instance_links.get_mut(&key)) else {
            return;
        };
        let channel = format!("&{}", HELLO_CHANNEL.escape_ascii());
        let rule = match reply {
            Element::Error(text) if text.starts_with(b"NOPERM") => match command {
                _ if memchr::memmem::find(text, b" channel").is_none() => format!("+{command}"),
                // Redstart also denies the channel to a publisher that may not replace a master.
                "publish" if link.denials.rules.get("subscribe") != Some(&channel) => match instance {
                    InstanceId::Peer(..) => format!("{channel} or +sentinel|is-master-down-by-addr (add both)"),
                    _ => format!("{channel} or +slaveof (add both)"),
                },
                "publish" | "subscribe" => channel,
                _ => format!("+{command}"),
            },
            _ => {
                if link.denials.rules.remove(command).is_some() && command == "failover" {
                    self.retry_lease(instance);
                }
                return;
            }
        };
        if link.denials.rules.insert(command.to_owned(), rule.clone()).as_ref() != Some(&rule)
            && let Some(text) = self.denial_message(instance, &[&rule])
        {
            self.log(Level::Warning, text);
        }
    }

    /// Returns a message that names all permissions that an instance has denied, if there are any.
    pub(super) fn denial_report(&self, instance: InstanceId) -> Option<String> {
        let denials = &self.instance_links.get(&self.instance_link_of(instance)?)?.denials;
        let mut rules: Vec<&str> = denials.rules.values().map(String::as_str).collect();
        rules.sort_unstable();
        rules.dedup();
        self.denial_message(instance, &rules).filter(|_| !rules.is_empty())
    }

    /// `redis-stat doctor` recognizes this message by "lacks the ACL permission".
    fn denial_message(&self, instance: InstanceId, rules: &[&str]) -> Option<String> {
        let address = self.display_address(self.address_of(instance)?);
        let user = self.credentials(instance).0.unwrap_or_else(|| b"default".to_vec());
        let result =
            if rules.contains(&"+failover") { ", so writes fail briefly during SENTINEL FAILOVER" } else { "" };
        let (user, plural, rules) = (user.escape_ascii(), if rules.len() == 1 { "" } else { "s" }, rules.join(" "));
        Some(format!(
            "The sentinel's user '{user}' lacks the ACL permission{plural} {rules} on {address}{result}. Add what is \
             missing with ACL SETUSER, and save the change."
        ))
    }
}
