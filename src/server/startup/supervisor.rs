//! Notifications to the service manager (systemd or upstart).
//!
//! Uses the `supervised` directive and the environment to detect a service manager, and reports the server's state to
//! it.
//!
//! Counterpart in C Redis: `redisIsSupervised`, `redisCommunicateSystemd`.

use redstart_base::errors::reason;
use redstart_os::sys::notify;
use redstart_store::config::{Config, Supervised};

/// Sets up supervision. Returns true if systemd or upstart supervises this process; the process must then not
/// daemonize. Returns false if the configured service manager did not start this process.
pub fn init_supervision(config: &Config) -> bool {
    let (by_systemd, by_upstart) = (notify::is_supervised_systemd(), notify::is_supervised_upstart());
    match config.supervised {
        Supervised::No => false,
        Supervised::Upstart | Supervised::Auto if by_upstart => {
            // With Upstart, the process reports readiness by sending itself SIGSTOP. An error is ignored, because
            // Upstart itself handles a process that never reports.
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
    log::warn!("{manager} supervision requested, but {variable} not found: {manager} did not start this process.");
    false
}

/// Sends a state such as `READY=1` or `STATUS=...` to systemd, if it supervises this process.
pub fn notify_supervisor(state: &str) {
    if let Err(error) = notify::send_state(state) {
        log::warn!("Failed to notify the service manager: {}", reason(&error));
    }
}
