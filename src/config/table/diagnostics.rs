//! Diagnostics directives: slow log, latency, keyspace notifications and slow scripts.
//!
//! Invariants: bounds fit the field's type, and flags match Redis 7.0.15 (see `table/tests.rs`).
//!
//! Counterpart in C Redis: the same entries of `static_configs[]`. `commandlog-*` come from Valkey.

use super::special;
use crate::config::directive::{Directive, Flags, Kind};
use crate::config::number::NumberFormat;
use crate::config::values::Choice;

pub(super) const DIRECTIVES: &[Directive] = &[
    number!("slowlog-log-slower-than", slowlog_log_slower_than, -1, i64::MAX).alias("commandlog-execution-slower-than"),
    number!("slowlog-max-len", slowlog_max_len, 0, i64::MAX).alias("commandlog-slow-execution-max-len"),
    number!("commandlog-request-larger-than", commandlog_request_larger_than, -1, i64::MAX),
    number!("commandlog-large-request-max-len", commandlog_large_request_max_len, 0, i64::MAX),
    number!("commandlog-reply-larger-than", commandlog_reply_larger_than, -1, i64::MAX),
    number!("commandlog-large-reply-max-len", commandlog_large_reply_max_len, 0, i64::MAX),
    number!("latency-monitor-threshold", latency_monitor_threshold, 0, i64::MAX),
    yes_no!("latency-tracking", latency_tracking),
    special::LATENCY_TRACKING_INFO_PERCENTILES,
    special::NOTIFY_KEYSPACE_EVENTS,
    number!("busy-reply-threshold", busy_reply_threshold, 0, i64::MAX).alias("lua-time-limit"),
    yes_no!("lua-enable-deprecated-api", lua_enable_deprecated_api).immutable().flags(Flags::HIDDEN),
    choice!("propagation-error-behavior", propagation_error_behavior),
    yes_no!("replica-ignore-disk-write-errors", replica_ignore_disk_write_errors),
];
