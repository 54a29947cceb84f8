//! [`Logins`]: the users as whom other nodes may act on this one.
//!
//! The cluster bus port may be open to any host. A request therefore proves that its sender knows a password
//! hash of its user. Like a client's connection, the link then stays logged in when the password changes.
//!
//! Invariants: a link without a login has only the permissions of a client without a password. The exception is
//! a cluster that uses only certificates.

use std::collections::{BTreeMap, BTreeSet};

use redstart_coordination::cluster::access::Trust;
use redstart_coordination::cluster::{Node, NodeId};
use redstart_modules::context::{KeyAccess, Permissions};
use redstart_modules::state::State;
use redstart_store::acl::{User, UserId};
use redstart_store::call::{CmdError, DbId};
use redstart_store::config::TlsAuthClientsUser;

use super::CallerPermissions;
use super::messages::Request;
use super::peers::{Network, find};
use crate::cluster::secret::is_plain;
use crate::runtime::links::LinkId;

/// The first notices of a link can precede its logins, so only this refusal is logged.
const LOGGED_REFUSAL: u64 = 10;

/// The state of each incoming link.
#[derive(Default)]
pub(super) struct Logins(BTreeMap<LinkId, Session>);

struct Session {
    node: NodeId,
    is_loopback: bool,
    users: BTreeSet<UserId>,
    refused_notices: u64,
}

impl Network<'_> {
    fn has_certificate_login(&self) -> bool {
        self.config.tls_cluster && self.config.tls_auth_clients_user != TlsAuthClientsUser::Off
    }

    fn is_protected(&self) -> bool {
        self.config.protected_mode && self.acl.users.default_user().nopass
    }

    /// Returns true if a node that has logged in as `logins` may read and change the state that the modules share.
    fn trusts(&self, logins: &BTreeSet<UserId>) -> bool {
        let users = &self.acl.users;
        let usable = || users.iter().filter(|user| user.enabled && (user.nopass || !user.passwords.is_empty()));
        let is_proved = |user: &User| user.nopass || users.find(&user.name).is_some_and(|id| logins.contains(&id));
        let is_administrator = |user: &User| {
            let permissions = CallerPermissions::Of(Some(user), &self.acl.commands);
            permissions.allows_prefix(DbId(0), b"", KeyAccess::Delete)
                && State::NOTICE_COMMANDS.iter().all(|command| permissions.may_run(command))
        };
        if usable().next().is_none() {
            return self.has_certificate_login();
        }
        usable().all(is_proved) || usable().any(|user| is_proved(user) && is_administrator(user))
    }
}

impl Logins {
    fn session(&mut self, network: &Network<'_>, link: LinkId, node: NodeId) -> &mut Session {
        let session = self.0.entry(link).or_insert_with(|| {
            let is_loopback = network.links.ends(link).is_some_and(|(remote, _)| remote.is_loopback());
            Session { node, is_loopback, users: BTreeSet::new(), refused_notices: 0 }
        });
        // CLUSTER RESET HARD changes a node's id.
        session.node = node;
        session
    }

    /// Logs a link in as the user of a request, if the request proves a password.
    pub(super) fn record(&mut self, network: &Network<'_>, link: LinkId, request: &Request) {
        let (users, session) = (&network.acl.users, self.session(network, link, request.sender));
        let salt = network.cluster.nodes().me().id;
        // Whoever has seen a proof can repeat it, so a plain link counts only for a node that has never paired.
        let is_inherited = find(network.cluster, request.sender).is_some_and(|node| node.trust == Trust::Inherited);
        if (!network.pairs || is_inherited || !is_plain(network.links, link))
            && let Some(id) = users.find(&request.command.user)
            && !session.users.contains(&id)
            && users.get(id).is_some_and(|user| !user.nopass && user.accepts_proofs(salt.as_bytes(), &request.proofs))
        {
            session.users.insert(id);
        }
    }

    pub(super) fn remove(&mut self, link: LinkId) {
        self.0.remove(&link);
    }

    /// Returns the user as whom a request runs. A request of this node itself has no link.
    pub(super) fn authenticate(
        &self,
        network: &Network<'_>,
        link: Option<LinkId>,
        request: &Request,
    ) -> Result<UserId, CmdError> {
        let (me, users) = (network.cluster.nodes().me(), &network.acl.users);
        if request.receiver != me.id || network.cluster.nodes().find(request.sender).is_none() {
            return Err(CmdError::Fixed("CLUSTERDOWN The command needs a node that does not know this cluster"));
        }
        let session = link.and_then(|link| self.0.get(&link));
        let is_protected = network.is_protected() && session.is_some_and(|session| !session.is_loopback);
        let is_accepted = |id: &UserId| match (users.get(*id).filter(|user| user.enabled), session) {
            (None, _) | (_, None) => false,
            (Some(user), _) if user.nopass => true,
            // Only the sender has seen the client's certificate.
            (Some(user), Some(session)) if user.passwords.is_empty() => {
                network.has_certificate_login() && network.trusts(&session.users)
            }
            // Without proofs, the sender has stopped asking its clients for a password.
            (Some(_), Some(session)) => session.users.contains(id) && !request.proofs.is_empty(),
        };
        let user = users.find(&request.command.user);
        user.filter(|id| link.is_none() || !is_protected && is_accepted(id)).ok_or_else(|| {
            let (name, port) = (request.command.user.escape_ascii(), me.address.port);
            let reason = match is_protected {
                true => "runs in protected mode".to_owned(),
                false => format!("does not have the user '{name}', enabled and with the same password"),
            };
            CmdError::text(format!("NOPERM The command needs the node {}:{port}, which {reason}", me.address.host))
        })
    }

    /// Returns true if the modules may act on a notice that has arrived on `link`.
    pub(super) fn accepts_notice(&mut self, network: &Network<'_>, link: LinkId, sender: NodeId) -> bool {
        let session = self.session(network, link, sender);
        if (session.is_loopback || !network.is_protected()) && network.trusts(&session.users) {
            return true;
        }
        session.refused_notices += 1;
        if session.refused_notices == LOGGED_REFUSAL {
            log::warn!(
                "Ignoring the search definitions of node {sender}, which has not authenticated. Give all nodes the same \
                 users and passwords, and check 'protected-mode'."
            );
        }
        false
    }

    /// Returns true if `node` may be sent definitions and password proofs that it has not asked for.
    pub(super) fn is_member(&self, network: &Network<'_>, node: &Node) -> bool {
        node.owns_slots()
            || network.trusts(&BTreeSet::new())
            || self.0.values().any(|session| session.node == node.id && network.trusts(&session.users))
    }
}
