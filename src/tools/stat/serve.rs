//! Starts the HTTP server for the web page and the metrics, and publishes samples to it.
//!
//! Opens the port, reads or generates the access token, and prints the URL.
//!
//! Invariants: a token is required whenever other machines can connect. A generated token is printed once, to standard
//! error. A token from a file is never printed.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_os::sys::clock::wall_us;
use redstart_os::sys::random;

use super::dashboard::Dashboard;
use super::fleet::Fleet;
use super::http::AccessPolicy;
use super::options::Listen;
use super::web::{Update, Web};
use super::{ExitError, formats, prometheus};

const TOKEN_MIN: usize = 16;

pub fn start(listen: &Listen, token_file: Option<&Path>) -> Result<Web, ExitError> {
    let token = token(listen.address.ip(), token_file)?;
    let policy = AccessPolicy { name: listen.name.clone(), token: token.clone(), has_page: listen.page };
    let web = Web::start(listen, policy).map_err(|error| format!("{}: {}", listen.address, reason(&error)))?;
    let address = SocketAddr::new(listen.address.ip(), web.port);
    match (listen.page, token.filter(|_| token_file.is_none())) {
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

/// Returns the HTTP access token from `file`. Without a file, generates a token, or returns `None` if `address` is a
/// loopback address.
fn token(address: IpAddr, file: Option<&Path>) -> Result<Option<String>, String> {
    match file {
        Some(path) => from_file(path).map(Some),
        None if address.is_loopback() => Ok(None),
        None => generate_token()
            .map(Some)
            .map_err(|error| format!("Cannot get random bytes for the token: {}", reason(&error))),
    }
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

    #[test]
    fn token_is_generated_unless_listening_on_loopback() {
        let of = |address: &str| token(address.parse().unwrap(), None).unwrap();
        assert_eq!(["127.0.0.1", "127.0.0.2", "::1"].map(of), [None, None, None]);
        let generated = ["0.0.0.0", "::", "10.0.0.1"].map(of).map(|token| token.unwrap());
        assert!(generated.iter().all(|token| token.len() == 32) && generated[0] != generated[1]);
    }
}
