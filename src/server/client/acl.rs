//! ACL enforcement: tracks each client's user, checks permissions and handles changes to users.
//!
//! `AclState::check` extracts the keys and channels of a request and checks them against the user's permissions.
//! Denials go to the ACL log. The rule language is in `redstart_store::acl` and the ACL command is in
//! `commands/acl.rs`.
//!
//! Invariants: a client whose user is unrestricted does not have the `RESTRICTED` flag, so its commands
//! skip ACL checks. Any command that changes whether a user is unrestricted calls `Clients::refresh_restricted_flags`.
//! A client without a user is internal and unrestricted. Clients of a deleted user are deauthenticated and closed.
//!
//! Counterpart in C Redis: the callers of `ACLCheckAllPerm` and `addACLLogEntry`, `ACLFreeUserAndKillClients`.

mod files;

use redstart_base::resp::Argv;
use redstart_coordination::sentinel::HELLO_CHANNEL;
use redstart_store::acl::log::{Context, Denial, Reason};
use redstart_store::acl::selector::Selector;
use redstart_store::acl::user::allows_subscriptions;
use redstart_store::acl::{
    AccessLog, ChannelArg, CmdId, Commands, Databases, DbContext, Denied, KeyArg, Request, RuleContext, User, UserId,
    Users,
};
use redstart_store::call::{Args, ClientIndex, ClientRef, CmdError, DbId};
use redstart_store::command::spec::{PUBSUB, Spec, extract_keys};
use redstart_store::config::{AclPubsubDefault, Config};
use redstart_store::keyspace::Keyspace;

use crate::Server;
use crate::client::clients::Clients;
use crate::client::{Client, Flags};
use crate::commands::client::denied_client_info;
use crate::exec::registry::{CommandId, Registry};

/// A hello can make the sentinels replace a master, so only a user that may run one of these commands may publish it.
/// The first two replace a master directly. The last exists only on a sentinel, where every other sentinel needs it.
const FAILOVER_COMMANDS: [&str; 3] = ["slaveof", "replicaof", "sentinel|is-master-down-by-addr"];

pub struct AclState {
    pub commands: Commands,
    pub users: Users,
    pub log: AccessLog,
}

impl AclState {
    pub fn new(registry: &Registry) -> AclState {
        let commands = Commands::new(registry.entries().map(|(_, command)| command.spec));
        let users = Users::new(RuleContext { commands: &commands, all_channels: false });
        AclState { commands, users, log: AccessLog::default() }
    }

    /// Returns the context for parsing ACL rules under `config`.
    pub fn grammar(&self, config: &Config) -> RuleContext<'_> {
        let all_channels = config.acl_pubsub_default == AclPubsubDefault::Allchannels;
        RuleContext { commands: &self.commands, all_channels }
    }

    /// Returns true if new connections are authenticated as the default user without AUTH.
    pub fn allows_anonymous(&self) -> bool {
        let user = self.users.default_user();
        user.nopass && user.enabled
    }

    pub fn name_of(&self, user: Option<UserId>) -> Option<&[u8]> {
        Some(&self.users.get(user?)?.name)
    }

    /// Returns the NOPERM error for a denied request. `command` is the command's full name.
    #[cold]
    pub fn no_permission(&self, config: &Config, user: Option<UserId>, denied: Denied, command: &str) -> CmdError {
        if config.compat_version.is_redis_8() {
            return CmdError::NoPermission(self.redis_8_reason(user, denied, command));
        }
        CmdError::NoPermission(match denied {
            Denied::Database(_) => "No permissions to access database".into(),
            Denied::Command => format!("this user has no permissions to run the '{command}' command").into(),
            Denied::Key(_) => "this user has no permissions to access one of the keys used as arguments".into(),
            Denied::Channel(_) => "this user has no permissions to access one of the channels used as arguments".into(),
        })
    }

    /// Returns the reason for a denial in the words of Redis 8.
    pub fn redis_8_reason(&self, user: Option<UserId>, denied: Denied, command: &str) -> Vec<u8> {
        match denied {
            Denied::Database(_) => "No permissions to access database".into(),
            Denied::Command => {
                let name = self.name_of(user).unwrap_or_default();
                [b"User ", name, b" has no permissions to run the '", command.as_bytes(), b"' command"].concat()
            }
            Denied::Key(_) => "No permissions to access a key".into(),
            Denied::Channel(_) => "No permissions to access a channel".into(),
        }
    }

    /// Returns true if a quick test shows that `user` may run the request. Otherwise `check` decides.
    #[inline(never)]
    pub fn allows_quickly(&self, user: Option<UserId>, command_id: CommandId, spec: &Spec, args: Args<'_>) -> bool {
        let Some(user) = user.and_then(|user| self.users.get(user)) else { return false };
        !is_hello(spec, args)
            && user.selectors.iter().any(|selector| selector.allows_quickly(CmdId(command_id.0), spec, args))
    }

    /// Checks whether `user` may run the request. The pre-execution checks, EXEC, scripts, unblocked commands and
    /// ACL DRYRUN all call this function.
    pub fn check(
        &self,
        registry: &Registry,
        user: Option<UserId>,
        dbs: DbContext,
        command_id: CommandId,
        args: Args<'_>,
    ) -> Result<(), Denied> {
        let Some(user) = user else { return Ok(()) };
        let user = self.users.get(user).ok_or(Denied::Command)?;
        user.check(&self.commands, &registry.acl_request(user, dbs, command_id, args))?;
        if is_hello(registry.entry(command_id).spec, args) && !self.may_publish_hellos(user) {
            return Err(Denied::Channel(1));
        }
        Ok(())
    }

    #[cold]
    fn may_publish_hellos(&self, user: &User) -> bool {
        let mut commands = FAILOVER_COMMANDS.iter().filter_map(|name| self.commands.find(name.as_bytes()));
        commands.any(|id| user.selectors.iter().any(|selector| selector.allows_command(id)))
    }
}

/// Returns true if the request publishes a hello message of the sentinels.
#[inline]
fn is_hello(spec: &Spec, args: Args<'_>) -> bool {
    spec.flags.has(PUBSUB) && args.opt(1) == Some(HELLO_CHANNEL) && spec.name == "publish"
}

/// Returns the context for checking a request that runs in the database `selected`.
pub fn db_context(ks: &Keyspace, selected: DbId) -> DbContext {
    DbContext { selected, count: ks.selectable_databases }
}

impl Client {
    /// Returns the database in which the client's next command, `spec`, will run. Inside MULTI, a queued SELECT changes
    /// it, except for EXEC, which tests its conditions before the queue runs.
    pub fn db_for(&self, spec: &Spec) -> DbId {
        let queued = self.transaction.as_ref().and_then(|transaction| transaction.selected);
        queued.filter(|_| spec.name != "exec").unwrap_or(self.db)
    }
}

pub fn context_of(flags: Flags) -> Context {
    if flags.contains(Flags::MULTI) { Context::Multi } else { Context::TopLevel }
}

/// Returns the arguments of `command` that are channel names or patterns.
fn channels<'a>(command: &str, args: Args<'a>) -> Vec<ChannelArg<'a>> {
    let (end, is_pattern) = match command {
        "publish" | "spublish" => (2, false),
        "subscribe" | "ssubscribe" => (args.len(), false),
        "psubscribe" => (args.len(), true),
        _ => return Vec::new(),
    };
    (1..end.min(args.len())).map(|at| ChannelArg { at, name: args.get(at), is_pattern }).collect()
}

impl Clients {
    fn indexes_where(&self, predicate: impl Fn(&Client) -> bool) -> Vec<ClientIndex> {
        self.open().filter(|(_, client)| predicate(client)).map(|(client_index, _)| client_index).collect()
    }

    /// Authenticates the client as user `id`.
    pub fn set_user(&mut self, acl: &AclState, client_index: ClientIndex, id: UserId) {
        let restricted = !acl.users.get(id).is_some_and(User::is_unrestricted);
        let client = &mut self[client_index];
        client.user = Some(id);
        client.flags.insert(Flags::AUTHENTICATED);
        set_restricted(client, restricted);
    }

    /// Resets the client to the default user and the authentication state of a new connection.
    pub fn set_default_user(&mut self, acl: &AclState, client_index: ClientIndex) {
        self.set_user(acl, client_index, UserId::DEFAULT);
        if !acl.allows_anonymous() {
            self[client_index].flags.remove(Flags::AUTHENTICATED);
        }
    }

    /// Recomputes every client's `RESTRICTED` flag after users have changed.
    pub fn refresh_restricted_flags(&mut self, acl: &AclState) {
        for client in self.iter_mut() {
            let Some(id) = client.user else { continue };
            set_restricted(client, !acl.users.get(id).is_some_and(User::is_unrestricted));
        }
    }
}

impl Registry {
    /// Builds the input of the permission check. Databases, keys and channels are extracted only if the user has
    /// restrictions on them.
    fn acl_request<'a>(&self, user: &User, dbs: DbContext, command_id: CommandId, args: Args<'a>) -> Request<'a> {
        let command = self.entry(command_id);
        let spec = command.spec;
        let first_arg = args.opt(if command.container.is_some() { 2 } else { 1 });
        let mut request = Request {
            command: CmdId(command_id.0),
            first_arg,
            databases: Vec::new(),
            keys: Vec::new(),
            channels: Vec::new(),
        };
        if user.selectors.iter().any(|selector| selector.databases != Databases::All) {
            request.databases = dbs.needed_by(spec, args);
        }
        if user.selectors.iter().any(|selector| !selector.all_keys) {
            let found = extract_keys(spec, args).into_iter();
            request.keys = found.map(|(at, flags)| KeyArg { at, name: args.get(at), flags }).collect();
        }
        if user.selectors.iter().any(|selector| !selector.all_channels) {
            request.channels = channels(spec.name, args);
        }
        request
    }
}

impl Server {
    /// Returns true if a client may run SLOWLOG GET, which shows the keys and addresses of other clients.
    pub fn may_read_slow_log(&self, reader: ClientRef) -> bool {
        let Some(client) = self.clients.get(reader.index).filter(|client| client.id == reader.id) else { return false };
        let request = Argv::from_args(&[b"slowlog", b"get"]);
        let (args, dbs) = (Args::of(&request), db_context(&self.ks, client.db));
        self.registry.lookup(args).is_ok_and(|id| self.acl.check(&self.registry, client.user, dbs, id, args).is_ok())
    }

    /// Rechecks permissions just before a command runs. Fails if the user lost permission after MULTI queued the
    /// command, or if the command is a SORT that would read keys the user cannot access.
    pub fn recheck_permissions(
        &mut self,
        client_index: ClientIndex,
        command_id: CommandId,
        args: Args<'_>,
    ) -> Result<(), CmdError> {
        let client = &self.clients[client_index];
        if !client.flags.contains(Flags::RESTRICTED) {
            return Ok(());
        }
        let db = client.db;
        let Err(denied) = self.acl.check(&self.registry, client.user, db_context(&self.ks, db), command_id, args)
        else {
            return self.sort_acl_error(client_index, db, command_id, args).map_or(Ok(()), Err);
        };
        self.log_denied(client_index, db, command_id, args, Context::Multi);
        let reason = match denied {
            Denied::Database(_) => "no permission to access the database",
            Denied::Command => "no permission to run the command",
            Denied::Key(_) => "no permission to use its keys",
            Denied::Channel(_) => "no permission to use its channels",
        };
        Err(CmdError::text(format!("NOPERM ACLs rules changed after this command was queued: {reason}")))
    }

    /// Checks a request that uses keys without naming them. One selector must both allow it and satisfy `covers`.
    pub fn has_selector_for(
        &self,
        client: &Client,
        db: DbId,
        command_id: CommandId,
        args: Args<'_>,
        covers: fn(&Selector) -> bool,
    ) -> bool {
        let Some(id) = client.user else { return true };
        let Some(user) = self.acl.users.get(id) else { return false };
        let request = self.registry.acl_request(user, db_context(&self.ks, db), command_id, args);
        user.selectors.iter().any(|selector| covers(selector) && selector.check(&self.acl.commands, &request).is_ok())
    }

    /// Returns an error if SORT uses BY or GET and the user cannot read all keys, because these options read keys that
    /// are not among the arguments. A syntax error earlier in the request is left for SORT to report.
    pub fn sort_acl_error(
        &self,
        client_index: ClientIndex,
        db: DbId,
        command_id: CommandId,
        args: Args<'_>,
    ) -> Option<CmdError> {
        let client = &self.clients[client_index];
        let is_sort = || matches!(self.registry.entry(command_id).spec.name, "sort" | "sort_ro");
        let reads_all_keys = || self.has_selector_for(client, db, command_id, args, Selector::reads_all_keys);
        if !client.flags.contains(Flags::RESTRICTED) || !is_sort() || reads_all_keys() {
            return None;
        }
        let mut at = 2;
        while at < args.len() {
            let remaining = args.len() - at - 1;
            if args.is(at, "asc") || args.is(at, "desc") || args.is(at, "alpha") {
                at += 1;
            } else if args.is(at, "limit") && remaining >= 2 {
                args.int(at + 1).and(args.int(at + 2)).ok()?;
                at += 3;
            } else if args.is(at, "store") && remaining >= 1 {
                at += 2;
            } else if args.is(at, "by") && remaining >= 1 {
                // A constant pattern, as in `BY nosort`, reads no keys.
                if args.get(at + 1).contains(&b'*') {
                    return Some(CmdError::Fixed("ERR BY option of SORT denied due to insufficient ACL permissions."));
                }
                at += 2;
            } else if args.is(at, "get") && remaining >= 1 {
                return Some(CmdError::Fixed("ERR GET option of SORT denied due to insufficient ACL permissions."));
            } else {
                return None;
            }
        }
        None
    }

    /// Records a denied request in the ACL log and in the stats.
    #[cold]
    pub fn log_denied(
        &mut self,
        client_index: ClientIndex,
        db: DbId,
        command_id: CommandId,
        args: Args<'_>,
        context: Context,
    ) {
        let user = self.clients[client_index].user;
        let Err(denied) = self.acl.check(&self.registry, user, db_context(&self.ks, db), command_id, args) else {
            return;
        };
        let name = self.registry.entry(command_id).spec.name.as_bytes();
        let (reason, object, count) = match denied {
            Denied::Database(0) => (Reason::Database, name, &mut self.stats.denied_databases),
            Denied::Database(at) => (Reason::Database, args.get(at), &mut self.stats.denied_databases),
            Denied::Command => (Reason::Command, name, &mut self.stats.denied_commands),
            Denied::Key(at) => (Reason::Key, args.get(at), &mut self.stats.denied_keys),
            Denied::Channel(at) => (Reason::Channel, args.get(at), &mut self.stats.denied_channels),
        };
        *count += 1;
        let username = self.acl.name_of(user).unwrap_or_default().to_vec();
        self.add_acl_log_entry(client_index, reason, context, (object.to_vec(), username), args);
    }

    pub fn log_failed_login(&mut self, client_index: ClientIndex, args: Args<'_>, username: &[u8]) {
        self.stats.auth_failures += 1;
        let context = context_of(self.clients[client_index].flags);
        self.add_acl_log_entry(client_index, Reason::Auth, context, (args.get(0).to_vec(), username.to_vec()), args);
    }

    fn add_acl_log_entry(
        &mut self,
        client_index: ClientIndex,
        reason: Reason,
        context: Context,
        (object, username): (Vec<u8>, Vec<u8>),
        args: Args<'_>,
    ) {
        let client = denied_client_info(self, client_index, args.total_len()).into_bytes();
        let denial = Denial { reason, context, object, username, client };
        self.acl.log.add(denial, self.clock.now(), self.config.acllog_max_len);
    }

    /// Adds or replaces a user, and closes its clients that are subscribed to a channel it can no longer access.
    pub fn put_user(&mut self, user: User, current_index: ClientIndex) {
        self.broadcast_invalidations();
        let before = self.acl.users.by_name(&user.name).cloned();
        let id = self.acl.users.put(user);
        // A new user has no clients yet.
        let Some(before) = before else { return };
        self.close_denied_subscribers(id, &before, current_index);
        if self.acl.users.get(id).is_none_or(|now| now.is_unrestricted() != before.is_unrestricted()) {
            self.clients.refresh_restricted_flags(&self.acl);
        }
    }

    /// Closes the clients of user `id` that are subscribed to a channel the user has lost access to. `before` is the
    /// user's previous definition.
    fn close_denied_subscribers(&mut self, id: UserId, before: &User, current_index: ClientIndex) {
        let now = self.acl.users.get(id);
        let Some(allowed) = now.and_then(|now| User::channels_after_revocation(before, now)) else { return };
        let stays = |client: &Client| {
            let Some(subscriptions) = &client.subscriptions else { return true };
            let names =
                subscriptions.channels.keys().chain(subscriptions.shard_channels.keys()).map(|name| (&**name, false));
            allows_subscriptions(&allowed, names.chain(subscriptions.patterns().map(|name| (name, true))))
        };
        let gone = self.clients.indexes_where(|client| client.user == Some(id) && !stays(client));
        gone.into_iter().for_each(|client_index| self.close_for_acl_change(client_index, current_index));
    }

    /// Deletes users and closes their clients. Returns the number of users deleted.
    pub fn remove_users<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>, current_index: ClientIndex) -> usize {
        self.broadcast_invalidations();
        let removed: Vec<UserId> = names.filter_map(|name| self.acl.users.remove(name)).collect();
        self.close_clients_of(|id| removed.contains(&id), current_index);
        removed.len()
    }

    /// Closes the clients of deleted users. It also logs them out, because they are freed only later.
    fn close_clients_of(&mut self, is_gone: impl Fn(UserId) -> bool, current_index: ClientIndex) {
        for client_index in self.clients.indexes_where(|client| client.user.is_some_and(&is_gone)) {
            // The redirect target must not receive the keys that the default user may read.
            self.disable_tracking(client_index);
            self.clients.set_default_user(&self.acl, client_index);
            self.clients[client_index].flags.remove(Flags::AUTHENTICATED);
            self.close_for_acl_change(client_index, current_index);
        }
    }

    /// Closes a client because of an ACL change. The client that is running the current command receives its reply
    /// first.
    fn close_for_acl_change(&mut self, client_index: ClientIndex, current_index: ClientIndex) {
        if client_index == current_index {
            self.clients[client_index].flags.insert(Flags::CLOSE_AFTER_REPLY);
        } else {
            self.kill_client(client_index);
        }
    }
}

fn set_restricted(client: &mut Client, restricted: bool) {
    client.flags.remove(Flags::RESTRICTED);
    if restricted {
        client.flags.insert(Flags::RESTRICTED);
    }
}
