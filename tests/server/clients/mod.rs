//! Connections and what clients can do with them: blocking, transactions, large values and slow readers.

mod blocking;
mod busy_poll;
mod conditional_exec;
mod connection;
mod exclusive_pause;
mod fairness;
mod lagging_subscribers;
mod large_values;
mod late_readers;
mod management;
mod output_limits;
mod watch;
