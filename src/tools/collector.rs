//! Collects what `redis-stat doctor` and `redis-cli --cluster doctor` need to know about the settings of servers.
//!
//! Invariants: servers are queried concurrently, so any number of hung servers delays a report only as long as one.

use std::thread;

use redstart_store::config::check::oversized_backlog;
use redstart_store::metrics::info::Info;

use super::cli::reply::Reply;
use super::default_user::DefaultUser;

/// Calls `query` for all servers concurrently, and returns the results in the order of `servers`.
pub fn query_all<S: Sync, T: Send>(servers: &[S], query: impl Fn(&S) -> T + Sync) -> Vec<T> {
    let query = &query;
    thread::scope(|scope| {
        let threads: Vec<_> =
            servers.iter().map(|server| thread::Builder::new().spawn_scoped(scope, move || query(server))).collect();
        let results = servers.iter().zip(threads).map(|(server, thread)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            // The process has reached its limit of threads.
            Err(_) => query(server),
        });
        results.collect()
    })
}

/// A server's configuration, including secrets. In the default value, every setting is unknown.
#[derive(Default)]
pub struct Settings {
    pub values: Info,
    pub default_user: Option<DefaultUser>,
}

impl Settings {
    /// Queries a server through `call`. Fails if the server does not answer or denies CONFIG GET.
    pub fn query(mut call: impl FnMut([&str; 3]) -> Result<Reply, String>) -> Result<Settings, String> {
        let reply = call(["CONFIG", "GET", "*"])?;
        if let Some(error) = reply.error() {
            return Err(String::from_utf8_lossy(error).into_owned());
        }
        // Patterns do not match this hidden directive.
        let hidden = call(["CONFIG", "GET", "cluster-databases"])?;
        let pairs = reply.elements().as_chunks::<2>().0.iter().chain(hidden.elements().as_chunks::<2>().0);
        // Old Redis releases reply with null for a directive that is not set.
        let text = |reply: &Reply| String::from_utf8_lossy(reply.text().unwrap_or_default()).into_owned();
        let values = pairs.map(|pair| (text(&pair[0]), text(&pair[1]))).collect();
        Ok(Settings { values, default_user: DefaultUser::query(|words| call(words).ok()) })
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.values.text(name)
    }

    pub fn is(&self, name: &str, value: &str) -> bool {
        self.values.is(name, value)
    }

    /// Returns the problem and the advice if the replication backlog is too large for `maxmemory`.
    pub fn oversized_backlog(&self) -> Option<(String, &'static str)> {
        let bytes = |name| self.text(name)?.parse().ok();
        oversized_backlog(bytes("repl-backlog-size")?, bytes("maxmemory")?)
    }

    /// Returns true if the directive exists and is not empty.
    pub fn has(&self, name: &str) -> bool {
        self.text(name).is_some_and(|value| !value.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn servers_are_queried_concurrently_and_reported_in_order() {
        let all_started = Barrier::new(3);
        let results = query_all(&[1, 2, 3], |server| {
            all_started.wait();
            server * 10
        });
        assert_eq!(results, [10, 20, 30]);
    }
}
