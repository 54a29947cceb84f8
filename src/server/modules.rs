//! The driver of the modules' state: it runs the commands that use the state, and the state's background work.
//!
//! Invariants: no file of the server names an individual module. Background work runs in slices, one per event loop
//! iteration.
//!
//! Counterpart in C Redis: the module API, as far as RediSearch and RedisTimeSeries use it.

use crate::acl::selector::Access;
use crate::acl::{Commands, Request, User};
use crate::call::{Call, CmdResult, DbId, Garbage};
use crate::modules::context::{Context, ContextHandler, Environment, KeyAccess, Permissions};
use crate::modules::state::LoadedState;
use crate::server::Server;
use crate::server::client::Flags;
use crate::server::keys::evict;
use crate::sys::bio::{Bio, Job};
use crate::sys::clock::monotonic_ns;
use crate::sys::preload;

enum CallerPermissions<'a> {
    Unrestricted,
    /// The rules of a user. A user that has been deleted is `None`, and may access nothing.
    Of(Option<&'a User>, &'a Commands),
}

impl CallerPermissions<'_> {
    fn allow(&self, check: impl FnOnce(&User) -> bool) -> bool {
        match self {
            CallerPermissions::Unrestricted => true,
            CallerPermissions::Of(user, _) => user.is_some_and(check),
        }
    }
}

impl Permissions for CallerPermissions<'_> {
    fn may_read(&self, db: DbId, key: &[u8]) -> bool {
        self.allow(|user| user.reads_key(db, key))
    }

    fn allows_prefix(&self, db: DbId, prefix: &[u8], access: KeyAccess) -> bool {
        self.allow(|user| user.allows_prefix(db, prefix, Access { read: true, write: access == KeyAccess::Delete }))
    }

    fn may_configure(&self) -> bool {
        let CallerPermissions::Of(_, commands) = self else { return true };
        let Some(command) = commands.find(b"config|set") else { return false };
        let request = Request { command, first_arg: None, databases: vec![], keys: vec![], channels: vec![] };
        self.allow(|user| user.check(commands, &request).is_ok())
    }
}

/// Runs a command that needs the state.
pub fn run(srv: &mut Server, handler: ContextHandler, call: &mut Call<'_>) -> CmdResult {
    let client = srv.clients.get(call.caller.client.index).filter(|_| !call.caller.must_obey());
    let user = client.filter(|client| client.flags.contains(Flags::RESTRICTED)).and_then(|client| client.user);
    let permissions = user
        .map_or(CallerPermissions::Unrestricted, |id| CallerPermissions::Of(srv.acl.users.get(id), &srv.acl.commands));
    // The state also covers the hidden keys of a slot import, so the node counts as one of several shards meanwhile.
    let is_sharded = srv.cluster.as_ref().is_some_and(|node| node.core.nodes().slot_owners().nth(1).is_some())
        || srv.ks.db(DbId(0)).entries.hidden_len() > 0;
    let env = Environment { clock: monotonic_ns, permissions: &permissions, config: &mut srv.config, is_sharded };
    let result = handler(&mut Context::new(&mut srv.ks, &mut srv.subscribers.modules, env), call);
    preload::start(srv.subscribers.modules.preload());
    srv.subscribers.refresh(&mut srv.ks);
    result
}

/// Runs one slice of background work. Like a write, it first evicts keys if necessary, and does not run if the server
/// stays above `maxmemory`.
#[cold]
pub fn work(srv: &mut Server) {
    srv.perform_evictions(None);
    let ignores_limit = srv.replication.is_replica() && srv.config.replica_ignore_maxmemory;
    let can_make_room = evict::is_active(srv) && !srv.evict.out_of_memory;
    let must_pause = !ignores_limit && !can_make_room && srv.excess_memory().is_some();
    let modules = &mut srv.subscribers.modules;
    free(&srv.bio, if must_pause { modules.pause() } else { modules.work(&srv.ks, monotonic_ns) });
}

/// Runs the periodic tasks.
pub fn cron(srv: &mut Server) {
    free(&srv.bio, srv.subscribers.modules.cron(srv.clock.now()));
}

fn free(bio: &Bio, garbage: Vec<Garbage>) {
    for Garbage { what, objects, bytes, .. } in garbage {
        bio.submit(Job::Drop { value: what, objects, bytes });
    }
}

/// Adds the state of a completed load to the server's.
pub fn install(srv: &mut Server, loaded: LoadedState) {
    // The changes that the load itself has made are already part of the loaded state.
    srv.subscribers.deliver(&mut srv.ks);
    srv.subscribers.modules.install(loaded);
    srv.subscribers.refresh(&mut srv.ks);
}
