//! What a server reports about itself: INFO, metrics and the diagnostic commands.

mod debug;
mod diagnostics;
mod doctor_comparison;
mod hotkeys;
mod info;
mod metrics;
