//! Data types whose tests need a server. `tests/commands/` has the replies of the core types.

mod arrays;
mod himport;
mod idempotent_streams;
mod json;
mod key_changes;
mod modules;
mod probabilistic;
mod time_series;
mod vector_sets;
