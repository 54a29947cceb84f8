//! Starts the HTTP server for the web page and the metrics, and publishes samples to it.
//!
//! Opens the port, reads or generates the access token, and prints the URL.
//!
//! Invariants: a token is required whenever other machines can connect. The page's data also requires one if this
//! program has credentials for a server. A generated token is printed once, to standard error. A token from a file is
//! never printed.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use redstart_base::errors::reason;
use redstart_os::sys::clock::wall_us;
use redstart_os::sys::random;

use super::dashboard::Dashboard;
use super::fleet::Fleet;
use super::http::AccessPolicy;
use super::options::{Listen, Options};
use super::web::{Update, Web};
use super::{ExitError, formats, prometheus};

const TOKEN_MIN: usize = 16;

pub fn start(listen: &Listen, options: &Options) -> Result<Web, ExitError> {
    let policy = access_policy(listen, options)?;
    let generated = policy.token.clone().filter(|_| options.token_file.is_none());
    let web = Web::start(listen, policy).map_err(|error| format!("{}: {}", listen.address, reason(&error)))?;
    let address = SocketAddr::new(listen.address.ip(), web.port);
    match (listen.page, generated) {
        // The token goes in the URL fragment, which the browser does not send to the server.
        (true, Some(token)) => eprintln!("Serving http://{address}/#{token}"),
        (true, None) => eprintln!("Serving http://{address}/"),
        (false, Some(token)) => eprintln!("Serving http://{address}/metrics with the bearer token {token}"),
        (false, None) => eprintln!("Serving http://{address}/metrics"),
    }
    Ok(web)
}

pub fn publish(web: &mut Option<Web>, dashboard: &mut Option<Dashboard>, fleet: &Fleet) -> Result<(), ExitError> {
    let Some(web) = web else { return Ok(()) };
    let seconds = wall_us() as f64 / 1e6;
    let all: Vec<String> = fleet.members.iter().map(|member| formats::json(member, seconds)).collect();
    let page = dashboard.as_mut().map(|dashboard| dashboard.update(fleet, (seconds * 1e3) as u64));
    let update = Update { page, event: format!("[{}]", all.join(",")), metrics: prometheus::Latest::of(fleet) };
    if web.publish(update) {
        Ok(())
    } else {
        Err("The HTTP server thread has exited, so the page is no longer served".to_owned().into())
    }
}

fn access_policy(listen: &Listen, options: &Options) -> Result<AccessPolicy, String> {
    let has_open_metrics = listen.address.ip().is_loopback() && options.token_file.is_none();
    let has_private_page = listen.page && options.has_credentials();
    let token = match &options.token_file {
        Some(path) => Some(from_file(path)?),
        None if has_open_metrics && !has_private_page => None,
        None => Some(
            generate_token().map_err(|error| format!("Cannot get random bytes for the token: {}", reason(&error)))?,
        ),
    };
    Ok(AccessPolicy { name: listen.name.clone(), token, has_page: listen.page, has_open_metrics })
}

fn from_file(path: &Path) -> Result<String, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {}", path.display(), reason(&error)))?;
    let token = text.trim();
    if token.len() < TOKEN_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!(
            "{}: the token must have at least {TOKEN_MIN} characters and no whitespace",
            path.display()
        ));
    }
    Ok(token.to_owned())
}

/// Generates a token of 128 random bits.
fn generate_token() -> io::Result<String> {
    let mut bytes = [0; 16];
    random::fill(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy_of(args: &str) -> AccessPolicy {
        let options = Options::parse(&Vec::from_iter(args.split(' ').map(Vec::from)), None).unwrap();
        access_policy(options.listen.as_ref().unwrap(), &options).unwrap()
    }

    #[test]
    fn token_is_generated_unless_listening_on_loopback() {
        let of = |address: &str| policy_of(&format!("--server={address}:1")).token;
        assert_eq!(["127.0.0.1", "127.0.0.2", "[::1]"].map(of), [None, None, None]);
        let generated = ["0.0.0.0", "[::]", "10.0.0.1"].map(of).map(|token| token.unwrap());
        assert!(generated.iter().all(|token| token.len() == 32) && generated[0] != generated[1]);
        assert!(!policy_of("--server=0.0.0.0:1").has_open_metrics);
    }

    #[test]
    fn page_on_loopback_has_a_token_with_any_credentials() {
        for login in ["-a pw", "one two/pw", "redis://:pw@one", "/run/socket", "--tls --cert c --key k"] {
            assert!(policy_of(&format!("--server {login}")).token.is_some(), "{login}");
            assert_eq!(policy_of(&format!("--listen=127.0.0.1:1 {login}")).token, None, "{login}");
        }
    }
}
