//! What a server reports about itself: INFO, metrics and the diagnostic commands.

mod debug;
mod diagnostics;
mod hotkeys;
mod info;
mod metrics;
