//! [`Settings`], [`Times`] and [`LeaseMode`]: the options of a sentinel.
//!
//! `Settings` holds the global directives, and `Times` holds the periods that SENTINEL DEBUG shows and changes.
//!
//! Counterpart in C Redis: the `sentinel_*_period` globals and the first fields of `sentinelState`.

use redstart_base::num;

use super::core::Refusal;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The port on which this sentinel listens. The server copies this field and `password` from its configuration.
    pub port: u16,
    /// `requirepass`. It is also used to authenticate to other sentinels, unless `peer_password` is set.
    pub password: Option<Vec<u8>>,
    /// `announce-ip`. If empty, the local address of each connection is announced.
    pub(crate) announce_ip: String,
    /// `announce-port`. If 0, `port` is announced.
    pub(crate) announce_port: u16,
    /// `sentinel-user` and `sentinel-pass`: the credentials for other sentinels.
    pub(crate) peer_user: Option<Vec<u8>>,
    pub(crate) peer_password: Option<Vec<u8>>,
    pub resolve_hostnames: bool,
    pub(crate) announce_hostnames: bool,
    pub(crate) deny_scripts_reconfig: bool,
    /// `discovery`. If false, only the hellos that other sentinels send directly are trusted.
    pub discovery: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            port: 26379,
            password: None,
            announce_ip: String::new(),
            announce_port: 0,
            peer_user: None,
            peer_password: None,
            resolve_hostnames: false,
            announce_hostnames: false,
            deny_scripts_reconfig: true,
            discovery: true,
        }
    }
}

/// The value of `sentinel lease NAME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMode {
    /// The default. The lease stops a master that is cut off, but never delays a failover or withholds a vote.
    Auto,
    /// Two servers never hold the lease at once, even if a failover or a restarted master has to wait for that.
    Yes,
    No,
}

impl LeaseMode {
    pub(super) fn name(self) -> &'static str {
        match self {
            LeaseMode::Auto => "auto",
            LeaseMode::Yes => "yes",
            LeaseMode::No => "no",
        }
    }

    pub(super) fn parse(arg: &[u8]) -> Option<LeaseMode> {
        let all = [LeaseMode::Auto, LeaseMode::Yes, LeaseMode::No];
        all.into_iter().find(|mode| arg.eq_ignore_ascii_case(mode.name().as_bytes()))
    }
}

/// The periods and timeouts of a sentinel, in milliseconds.
#[derive(Clone, Debug)]
pub struct Times {
    pub(crate) info_period: i64,
    pub(crate) ping_period: i64,
    pub(crate) ask_period: i64,
    pub(crate) publish_period: i64,
    pub(crate) default_down_after: i64,
    pub(crate) default_failover_timeout: i64,
    pub(crate) tilt_trigger: i64,
    pub(crate) tilt_period: i64,
    pub(crate) replica_reconf_timeout: i64,
    pub(crate) min_link_reconnect_period: i64,
    pub(crate) election_timeout: i64,
    /// This field and the next are limits for notification and reconfiguration scripts. The I/O layer, which runs the
    /// scripts, applies them.
    pub script_max_runtime: i64,
    pub script_retry_delay: i64,
}

impl Default for Times {
    fn default() -> Times {
        Times {
            info_period: 10_000,
            ping_period: 1_000,
            ask_period: 1_000,
            publish_period: 2_000,
            default_down_after: 30_000,
            default_failover_timeout: 180_000,
            tilt_trigger: 2_000,
            tilt_period: 30_000,
            replica_reconf_timeout: 10_000,
            min_link_reconnect_period: 15_000,
            election_timeout: 10_000,
            script_max_runtime: 60_000,
            script_retry_delay: 30_000,
        }
    }
}

impl Times {
    /// Returns all fields with their names, in the order of SENTINEL DEBUG.
    fn all(&mut self) -> [(&'static str, &mut i64); 13] {
        [
            ("INFO-PERIOD", &mut self.info_period),
            ("PING-PERIOD", &mut self.ping_period),
            ("ASK-PERIOD", &mut self.ask_period),
            ("PUBLISH-PERIOD", &mut self.publish_period),
            ("DEFAULT-DOWN-AFTER", &mut self.default_down_after),
            ("DEFAULT-FAILOVER-TIMEOUT", &mut self.default_failover_timeout),
            ("TILT-TRIGGER", &mut self.tilt_trigger),
            ("TILT-PERIOD", &mut self.tilt_period),
            ("SLAVE-RECONF-TIMEOUT", &mut self.replica_reconf_timeout),
            ("MIN-LINK-RECONNECT-PERIOD", &mut self.min_link_reconnect_period),
            ("ELECTION-TIMEOUT", &mut self.election_timeout),
            ("SCRIPT-MAX-RUNTIME", &mut self.script_max_runtime),
            ("SCRIPT-RETRY-DELAY", &mut self.script_retry_delay),
        ]
    }

    /// Returns the names and values for the reply to SENTINEL DEBUG.
    pub fn list(&self) -> Vec<(&'static str, i64)> {
        self.clone().all().into_iter().map(|(name, value)| (name, *value)).collect()
    }

    /// Applies the name-value pairs of SENTINEL DEBUG. Pairs that precede an invalid one remain applied.
    pub fn set(&mut self, args: &[Vec<u8>]) -> Result<(), Refusal> {
        let mut args = args.iter();
        while let Some(name) = args.next() {
            let option = String::from_utf8_lossy(name);
            let mut all = self.all();
            let time = all.iter_mut().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
            let (Some((_, time)), Some(value)) = (time, args.next()) else {
                let text = format!("ERR Unknown option or number of arguments for SENTINEL DEBUG '{option}'");
                return Err(Refusal(text));
            };
            **time = num::parse_i64(value).filter(|ms| *ms > 0).ok_or_else(|| bad_value("DEBUG", value, &option))?;
        }
        Ok(())
    }
}

/// Returns the error for an invalid option value. `subcommand` is SET or DEBUG.
pub(super) fn bad_value(subcommand: &str, value: &[u8], option: &str) -> Refusal {
    Refusal(format!("ERR Invalid argument '{}' for SENTINEL {subcommand} '{option}'", String::from_utf8_lossy(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentinel_debug_sets_times_up_to_the_first_invalid_pair() {
        let words = |text: &str| text.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        let mut times = Times::default();
        times.set(&words("info-period 5000 ASK-PERIOD 100")).unwrap();
        assert_eq!((times.info_period, times.ask_period), (5_000, 100));
        let Refusal(text) = times.set(&words("ping-period 7 tilt-period -1 publish-period 9")).unwrap_err();
        assert_eq!(text, "ERR Invalid argument '-1' for SENTINEL DEBUG 'tilt-period'");
        assert_eq!((times.ping_period, times.publish_period), (7, 2_000));
        for wrong in ["no-period 1", "info-period"] {
            let Refusal(text) = times.set(&words(wrong)).unwrap_err();
            let name = wrong.split(' ').next().unwrap();
            assert_eq!(text, format!("ERR Unknown option or number of arguments for SENTINEL DEBUG '{name}'"));
        }
        assert_eq!(times.list()[0], ("INFO-PERIOD", 5_000));
    }
}
