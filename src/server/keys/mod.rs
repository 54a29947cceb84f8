//! Work on keys outside command handlers: expiry, eviction, defragmentation, memory accounting and notifications.

pub mod changes;
pub mod conversion;
pub mod db_replaced;
pub mod defrag;
pub mod evict;
pub mod expire;
pub mod flush_wait;
pub mod memory;
pub mod notify;
pub mod watch;
