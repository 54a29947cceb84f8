//! [`Tls`]: the certificates of this server.
//!
//! *Duty:* read them as the directives say, and again when their files have changed; keep the old ones where the new ones
//! are no good; let clients in under the name that their certificate has. *Does not know:* how a connection is
//! enciphered ([`crate::net::tls`]). *Invariant:* what is in force has been checked. *Counterpart in C Redis:*
//! `tlsConfigure` and its callers.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::Server;
use super::event_loop::PROTECTED;
use crate::config::{Config, TlsAuthClients, TlsAuthClientsUser};
use crate::net::tls::{Acceptor, Asks, Certificate, Chain, Connector, Identity, Settings};

/// Nothing is here while no directive asks for TLS.
#[derive(Default)]
pub struct Tls {
    /// For clients and replicas.
    pub acceptor: Option<Acceptor>,
    /// For other nodes, each of which must show a certificate.
    pub bus_acceptor: Option<Acceptor>,
    pub connector: Option<Connector>,
    /// What INFO tells of, under the names that it has for them.
    pub shown: Vec<(&'static str, Certificate)>,
    /// How far those lead that we show of ourselves.
    chains: Vec<(&'static str, Chain)>,
    /// Parts of the settings that are ignored.
    warnings: Vec<String>,
    /// What the files looked like when they were read.
    files: Vec<Look>,
    refused: Option<Refused>,
    next_look_us: u64,
}

/// Files that are no good.
struct Refused {
    files: Vec<Look>,
    /// Then they are tried again: a certificate may have become valid, or the old one may be about to expire.
    again_us: u64,
}

const AGAIN_US: u64 = 600_000_000;
/// Long enough for another try before the old certificate ends.
const SOON_S: i64 = 3600;

/// A file as `stat` has it; `None` where there is none.
type Look = (String, Option<(u64, i64, i64, u64)>);

fn look(path: &str) -> Look {
    let seen = fs::metadata(path).ok();
    (path.to_owned(), seen.map(|seen| (seen.ino(), seen.mtime(), seen.mtime_nsec(), seen.size())))
}

fn is_wanted(config: &Config) -> bool {
    config.tls_port != 0 || config.tls_replication || config.tls_cluster
}

/// The directives about certificates, once they have been found to fit each other.
struct Wishes {
    own: Identity,
    as_client: Identity,
    settings: Settings,
    asks: Asks,
}

impl Wishes {
    fn of(config: &Config) -> Result<Wishes, String> {
        let own = Identity {
            certificate: config.tls_cert_file.clone(),
            key: config.tls_key_file.clone(),
            password: config.tls_key_file_pass.clone(),
        };
        let as_client = Identity {
            certificate: config.tls_client_cert_file.clone(),
            key: config.tls_client_key_file.clone(),
            password: config.tls_client_key_file_pass.clone(),
        };
        if own.certificate.is_empty() {
            return Err("No tls-cert-file configured!".to_owned());
        }
        if own.key.is_empty() {
            return Err("No tls-key-file configured!".to_owned());
        }
        let settings = Settings {
            ca_file: config.tls_ca_cert_file.clone(),
            ca_folder: config.tls_ca_cert_dir.clone(),
            protocols: config.tls_protocols.clone(),
            ciphers: config.tls_ciphers.clone(),
            ciphersuites: config.tls_ciphersuites.clone(),
        };
        let asks = match config.tls_auth_clients {
            TlsAuthClients::No => Asks::Nobody,
            TlsAuthClients::Optional => Asks::WhoHasOne,
            TlsAuthClients::Yes => Asks::Everybody,
        };
        let checks = asks != Asks::Nobody || config.tls_replication || config.tls_cluster;
        if checks && settings.ca_file.is_empty() && settings.ca_folder.is_empty() {
            return Err(
                "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, tls-replication \
                        or tls-auth-clients are enabled!"
                    .to_owned(),
            );
        }
        if as_client.certificate.is_empty() != as_client.key.is_empty() {
            log::warn!("tls-client-cert-file and tls-client-key-file are of no use without each other.");
        }
        let is_whole = !as_client.certificate.is_empty() && !as_client.key.is_empty();
        let as_client = if is_whole { as_client } else { own.clone() };
        Ok(Wishes { own, as_client, settings, asks })
    }

    /// What the files look like now.
    fn files(&self) -> Vec<Look> {
        let named = [
            &self.own.certificate,
            &self.own.key,
            &self.as_client.certificate,
            &self.as_client.key,
            &self.settings.ca_file,
            &self.settings.ca_folder,
        ];
        named.iter().filter(|path| !path.is_empty()).map(|path| look(path)).collect()
    }
}

impl Tls {
    /// Reads what the configuration names, each file once.
    pub fn read(config: &Config) -> Result<Tls, String> {
        if !is_wanted(config) {
            return Ok(Tls::default());
        }
        let wishes = Wishes::of(config)?;
        // Looked at first: what changes while it is read is read once more.
        let files = wishes.files();
        let terms = wishes.settings.read()?;
        let own = terms.identity(&wishes.own)?;
        let as_client = match wishes.as_client == wishes.own {
            true => own.clone(),
            false => terms.identity(&wishes.as_client)?,
        };
        let accepts = |asks| terms.acceptor(&own, asks, config.tls_prefer_server_ciphers, config.tls_session_caching);
        let mut shown =
            vec![("server", Certificate::of(&own.cert[0])?), ("client", Certificate::of(&as_client.cert[0])?)];
        if !wishes.settings.ca_file.is_empty() {
            shown.extend(Certificate::of(&terms.trusted[0]).ok().map(|first| ("ca", first)));
        }
        Ok(Tls {
            acceptor: Some(accepts(wishes.asks)?),
            bus_acceptor: config.tls_cluster.then(|| accepts(Asks::Everybody)).transpose()?,
            connector: Some(terms.connector(Some(&as_client), None, false)?),
            chains: vec![("server", terms.chain(&own)), ("client", terms.chain(&as_client))],
            warnings: terms.warnings.clone(),
            shown,
            files,
            refused: None,
            next_look_us: 0,
        })
    }

    /// Why these certificates are not put in the place of the old ones: others would not accept them.
    /// `every_s`: the time from one look at the files to the next.
    fn fault_beside(&self, old: &Tls, every_s: i64) -> Option<String> {
        let mut outdated = self.outdated().map(|(whose, reason)| format!("{whose}: {reason}"));
        let chains = self.chains.iter().zip(&old.chains);
        let mut lacking =
            chains.filter_map(|((whose, new), (_, old))| Some(format!("{whose}: {}", new.lacks(Some(old))?)));
        // Of two bad ones the new one is at least valid.
        let lasts = |(_, certificate): &(_, Certificate)| certificate.expires_in() > SOON_S.max(2 * every_s);
        outdated.next().or_else(|| lacking.next().filter(|_| old.own().all(lasts)))
    }

    /// Others may refuse such certificates, and some do not: it is no reason not to serve.
    pub fn with_warnings(self) -> Tls {
        self.warnings.iter().for_each(|warning| log::warn!("{warning}."));
        self.outdated().for_each(|(whose, reason)| log::warn!("TLS, {whose}: {reason}."));
        let lacking = self.chains.iter().filter_map(|(whose, chain)| Some((whose, chain.lacks(None)?)));
        lacking.for_each(|(whose, reason)| log::warn!("TLS, {whose}: {reason}."));
        self
    }

    /// What is wrong with the dates of our own certificates.
    fn outdated(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.own().filter_map(|(whose, certificate)| Some((*whose, certificate.check_dates().err()?)))
    }

    fn own(&self) -> impl Iterator<Item = &(&'static str, Certificate)> {
        self.shown.iter().filter(|(whose, _)| *whose != "ca")
    }
}

impl Server {
    /// Files that have changed are read again. As long as they are no good the old ones stay in force.
    pub(super) fn look_at_certificates(&mut self) {
        let now_us = self.clock.mono_us();
        let every_us = u64::from(self.config.tls_auto_reload_interval) * 1_000_000;
        if self.tls.files.is_empty() || every_us == 0 || now_us < self.tls.next_look_us {
            return;
        }
        self.tls.next_look_us = now_us + every_us;
        let files: Vec<Look> = self.tls.files.iter().map(|(path, _)| look(path)).collect();
        if files == self.tls.files {
            return;
        }
        if self.tls.refused.as_ref().is_some_and(|refused| refused.files == files && now_us < refused.again_us) {
            return;
        }
        match Tls::read(&self.config)
            .and_then(|new| new.fault_beside(&self.tls, (every_us / 1_000_000) as i64).map_or(Ok(new), Err))
        {
            Ok(tls) => {
                log::info!("The files of the TLS certificates have changed: the new ones are in force.");
                self.tls = Tls { next_look_us: self.tls.next_look_us, ..tls.with_warnings() };
            }
            Err(reason) => {
                log::warn!("The files of the TLS certificates have changed, and the old ones stay in force: {reason}");
                self.tls.refused = Some(Refused { files, again_us: now_us + AGAIN_US });
            }
        }
    }

    /// A client has shown who it is, and nothing that it asks for has been looked at. False: it is sent away.
    #[cold]
    pub(super) fn greet_over_tls(&mut self, slot: usize) -> bool {
        let stream = &mut self.clients[slot].stream;
        let certificate = stream.peer_certificate();
        // A session that is resumed brings the certificate with which it began.
        let outdated = certificate.as_ref().and_then(|certificate| certificate.check_dates().err());
        if let Some(reason) = outdated {
            log::warn!("Error accepting a client connection: {reason} {}", self.describe(slot));
            self.clients.close_asap(slot);
            return false;
        }
        if !self.protected_mode_allows(&self.clients[slot].stream) {
            self.clients[slot].stream.write_in_passing(PROTECTED);
            self.stats.rejected_connections += 1;
            self.clients.close_asap(slot);
            return false;
        }
        if let Some(certificate) = certificate {
            self.let_in_by_certificate(slot, certificate);
        }
        true
    }

    /// The user of the certificate's name needs no password.
    fn let_in_by_certificate(&mut self, slot: usize, certificate: Certificate) {
        let names = match self.config.tls_auth_clients_user {
            TlsAuthClientsUser::Off => return,
            TlsAuthClientsUser::CommonName => certificate.common_name.into_iter().collect(),
            TlsAuthClientsUser::Uri => certificate.uris,
        };
        let users = &self.acl.users;
        let known = names.iter().find_map(|name| users.find_enabled(name.as_bytes()).map(|id| (name.clone(), id)));
        match known {
            Some((name, id)) => {
                log::debug!("TLS: a certificate lets in the user '{}'", name.escape_debug());
                self.set_client_user(slot, id);
            }
            None => log::debug!("TLS: no user has a name of the certificate: {}", names.join(" ").escape_debug()),
        }
    }
}
