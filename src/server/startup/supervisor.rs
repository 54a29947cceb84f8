//! What a service manager is told.
//!
//! *Duty:* find out by `supervised` whether one waits for word from this process, and tell it. *Does not know:* how a
//! message travels. *Counterpart in C Redis:* `redisIsSupervised`, `redisCommunicateSystemd`.

use crate::base::errors::reason;
use crate::config::{Config, Supervised};
use crate::sys::notify;

/// Whether a service manager waits for word from us; then this process does not go to the background. One that the
/// configuration names and that has not started this process is none.
pub fn init_supervision(config: &Config) -> bool {
    let (by_systemd, by_upstart) = (notify::is_supervised_systemd(), notify::is_supervised_upstart());
    match config.supervised {
        Supervised::No => false,
        Supervised::Upstart | Supervised::Auto if by_upstart => {
            // Upstart wants to see the process stop itself; whether it did is upstart's affair.
            let _ = notify::upstart_ready();
            true
        }
        Supervised::Systemd | Supervised::Auto if by_systemd => {
            notify::supervise();
            true
        }
        Supervised::Auto => false,
        Supervised::Systemd => warn_not_supervised("systemd", "NOTIFY_SOCKET"),
        Supervised::Upstart => warn_not_supervised("upstart", "UPSTART_JOB"),
    }
}

fn warn_not_supervised(manager: &str, variable: &str) -> bool {
    log::warn!("{manager} supervision requested, but {variable} not found: {manager} has not started this process.");
    false
}

/// Sends a state such as `READY=1` or `STATUS=...` to systemd, if that has started this process.
pub fn notify_supervisor(state: &str) {
    if let Err(error) = notify::send_state(state) {
        log::warn!("Telling the service manager failed: {}", reason(&error));
    }
}
