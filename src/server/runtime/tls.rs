//! `Tls`, the server's TLS certificates and configuration.
//!
//! Loads the certificates named by the directives and reloads them when their files change, keeping the old ones if the
//! new ones are invalid. Also authenticates clients by the name in their certificate. Encryption itself is in
//! `redstart_os::net::tls`.
//!
//! Invariants: the active certificates have been validated.
//!
//! Counterpart in C Redis: `tlsConfigure` and its callers.

use std::fs;
use std::os::unix::fs::MetadataExt;

use redstart_os::net::tls::{Acceptor, Certificate, Chain, ClientAuth, Connector, Identity, Settings};
use redstart_store::call::ClientIndex;
use redstart_store::config::{Config, TlsAuthClients, TlsAuthClientsUser};

use super::event_loop::PROTECTED;
use crate::Server;

/// The server's TLS state. It is empty if no directive enables TLS.
#[derive(Default)]
pub struct Tls {
    /// The acceptor for clients and replicas.
    pub acceptor: Option<Acceptor>,
    /// The acceptor for the cluster bus, which always requires a peer certificate.
    pub bus_acceptor: Option<Acceptor>,
    pub connector: Option<Connector>,
    /// The certificates that INFO reports, each with its label (`server`, `client` or `ca`).
    pub certificates: Vec<(&'static str, Certificate)>,
    /// The results of verifying the chains of this server's own certificates (as TLS server and as TLS client).
    chains: Vec<(&'static str, Chain)>,
    /// Warnings about parts of the TLS settings that are ignored.
    warnings: Vec<String>,
    /// The metadata of the certificate, key and CA files when they were loaded, used to detect changes.
    files: Vec<FileStat>,
    rejected: Option<RejectedFiles>,
    next_check_us: u64,
}

/// Certificate, key or CA files that changed on disk but failed to load or validate.
struct RejectedFiles {
    files: Vec<FileStat>,
    /// When to try loading the rejected files again. By then the new certificate may have become valid, or the old one
    /// may be about to expire.
    retry_at_us: u64,
}

const RETRY_INTERVAL_US: u64 = 600_000_000;
/// A certificate that expires within this many seconds counts as about to expire. The margin leaves time to retry a
/// rejected reload.
const EXPIRY_MARGIN_S: i64 = 3600;

const NEW_CA: &str = "the new CA certificates do not verify the certificate in use, so clients of the old CA would be \
                      rejected. To load the files, restart the server or set tls-cert-file again with CONFIG SET";

/// A path with its inode, modification time and size, or `None` if the file is missing.
type FileStat = (String, Option<(u64, i64, i64, u64)>);

fn stat_file(path: &str) -> FileStat {
    let metadata = fs::metadata(path).ok();
    (
        path.to_owned(),
        metadata.map(|metadata| (metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.size())),
    )
}

fn is_enabled(config: &Config) -> bool {
    config.tls_port != 0 || config.tls_replication || config.tls_cluster
}

/// The TLS directives, checked for consistency.
struct TlsOptions {
    server_identity: Identity,
    client_identity: Identity,
    settings: Settings,
    client_auth: ClientAuth,
}

impl TlsOptions {
    fn from_config(config: &Config) -> Result<TlsOptions, String> {
        let server_identity = Identity {
            certificate: config.tls_cert_file.clone(),
            key: config.tls_key_file.clone(),
            password: config.tls_key_file_pass.clone(),
        };
        let as_client = Identity {
            certificate: config.tls_client_cert_file.clone(),
            key: config.tls_client_key_file.clone(),
            password: config.tls_client_key_file_pass.clone(),
        };
        if server_identity.certificate.is_empty() {
            return Err("No tls-cert-file configured!".to_owned());
        }
        if server_identity.key.is_empty() {
            return Err("No tls-key-file configured!".to_owned());
        }
        let settings = Settings {
            ca_file: config.tls_ca_cert_file.clone(),
            ca_dir: config.tls_ca_cert_dir.clone(),
            protocols: config.tls_protocols.clone(),
            ciphers: config.tls_ciphers.clone(),
            ciphersuites: config.tls_ciphersuites.clone(),
        };
        let client_auth = match config.tls_auth_clients {
            TlsAuthClients::No => ClientAuth::Off,
            TlsAuthClients::Optional => ClientAuth::Optional,
            TlsAuthClients::Yes => ClientAuth::Required,
        };
        let verifies_peers = client_auth != ClientAuth::Off || config.tls_replication || config.tls_cluster;
        if verifies_peers && settings.ca_file.is_empty() && settings.ca_dir.is_empty() {
            return Err(
                "tls-cluster, tls-replication and tls-auth-clients need a CA certificate. Set tls-ca-cert-file or \
                 tls-ca-cert-dir."
                    .to_owned(),
            );
        }
        if as_client.certificate.is_empty() != as_client.key.is_empty() {
            log::warn!(
                "tls-client-cert-file and tls-client-key-file must be set together. Using the server certificate \
                 for outgoing connections."
            );
        }
        let is_complete = !as_client.certificate.is_empty() && !as_client.key.is_empty();
        let client_identity = if is_complete { as_client } else { server_identity.clone() };
        Ok(TlsOptions { server_identity, client_identity, settings, client_auth })
    }

    /// Returns the current metadata of the configured certificate, key and CA files.
    fn files(&self) -> Vec<FileStat> {
        let named = [
            &self.server_identity.certificate,
            &self.server_identity.key,
            &self.client_identity.certificate,
            &self.client_identity.key,
            &self.settings.ca_file,
            &self.settings.ca_dir,
        ];
        named.iter().filter(|path| !path.is_empty()).map(|path| stat_file(path)).collect()
    }
}

impl Tls {
    /// Loads the certificates, keys and CAs named in `config`, reading each file once.
    pub fn read(config: &Config) -> Result<Tls, String> {
        if !is_enabled(config) {
            return Ok(Tls::default());
        }
        let options = TlsOptions::from_config(config)?;
        // Stat the files first, so that a change during loading causes another reload.
        let files = options.files();
        let context = options.settings.read()?;
        let server_key = context.load_identity(&options.server_identity)?;
        let client_key = match options.client_identity == options.server_identity {
            true => server_key.clone(),
            false => context.load_identity(&options.client_identity)?,
        };
        let make_acceptor = |client_auth| {
            context.acceptor(&server_key, client_auth, config.tls_prefer_server_ciphers, config.tls_session_caching)
        };
        let mut certificates = vec![
            ("server", Certificate::from_der(&server_key.cert[0])?),
            ("client", Certificate::from_der(&client_key.cert[0])?),
        ];
        if !options.settings.ca_file.is_empty() {
            certificates.extend(Certificate::from_der(&context.trusted[0]).ok().map(|first| ("ca", first)));
        }
        Ok(Tls {
            acceptor: Some(make_acceptor(options.client_auth)?),
            bus_acceptor: config.tls_cluster.then(|| make_acceptor(ClientAuth::Required)).transpose()?,
            connector: Some(context.connector(Some(&client_key), None, false)?),
            chains: vec![("server", context.chain(&server_key)), ("client", context.chain(&client_key))],
            warnings: context.warnings.clone(),
            certificates,
            files,
            rejected: None,
            next_check_us: 0,
        })
    }

    /// Returns the reason to keep the `old` certificates, if peers would reject these newly loaded ones. `every_s` is
    /// the interval between checks for changed files, in seconds.
    fn reload_rejection_reason(&self, old: &Tls, every_s: i64) -> Option<String> {
        // A reload uses the same TLS directives as before, so a new warning can only mean that CA certificates have
        // become unreadable.
        if let Some(warning) = self.warnings.iter().find(|warning| !old.warnings.contains(warning)) {
            return Some(warning.clone());
        }
        let mut outdated = self.date_errors().map(|(label, reason)| format!("{label}: {reason}"));
        let mut chain_errors = self.chains.iter().zip(&old.chains).filter_map(|((label, new), (_, old))| {
            let reason = new.missing_issuer(Some(old)).or_else(|| new.drops_ca_of(old).then(|| NEW_CA.to_owned()))?;
            Some(format!("{label}: {reason}"))
        });
        // Reject an incomplete chain or a different CA only if the old certificates are not about to expire, because
        // every peer rejects an expired certificate.
        let has_time_left =
            |(_, certificate): &(_, Certificate)| certificate.expires_in() > EXPIRY_MARGIN_S.max(2 * every_s);
        outdated.next().or_else(|| chain_errors.next().filter(|_| old.own_certificates().all(has_time_left)))
    }

    /// Logs warnings about ignored settings, invalid dates and incomplete chains. These are not fatal, because some
    /// peers accept such certificates.
    pub(crate) fn log_warnings(self) -> Tls {
        self.warnings.iter().for_each(|warning| log::warn!("{warning}."));
        self.date_errors().for_each(|(label, reason)| log::warn!("TLS, {label}: {reason}."));
        let incomplete = self.chains.iter().filter_map(|(label, chain)| Some((label, chain.missing_issuer(None)?)));
        incomplete.for_each(|(label, reason)| log::warn!("TLS, {label}: {reason}."));
        self
    }

    /// Returns the label and error of each of the server's own certificates that is expired or not yet valid.
    fn date_errors(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.own_certificates().filter_map(|(label, certificate)| Some((*label, certificate.check_dates().err()?)))
    }

    fn own_certificates(&self) -> impl Iterator<Item = &(&'static str, Certificate)> {
        self.certificates.iter().filter(|(label, _)| *label != "ca")
    }
}

impl Server {
    /// Reloads the TLS files if they have changed. If the new files are invalid, the old certificates stay active.
    pub(crate) fn reload_changed_certificates(&mut self) {
        let now_us = self.clock.mono_us();
        let every_us = u64::from(self.config.tls_auto_reload_interval) * 1_000_000;
        if self.tls.files.is_empty() || every_us == 0 || now_us < self.tls.next_check_us {
            return;
        }
        self.tls.next_check_us = now_us + every_us;
        let files: Vec<FileStat> = self.tls.files.iter().map(|(path, _)| stat_file(path)).collect();
        if files == self.tls.files {
            return;
        }
        if self.tls.rejected.as_ref().is_some_and(|rejected| rejected.files == files && now_us < rejected.retry_at_us) {
            return;
        }
        match Tls::read(&self.config)
            .and_then(|new| new.reload_rejection_reason(&self.tls, (every_us / 1_000_000) as i64).map_or(Ok(new), Err))
        {
            Ok(tls) => {
                log::info!("The TLS certificate files have changed and were reloaded.");
                self.tls = Tls { next_check_us: self.tls.next_check_us, ..tls.log_warnings() };
            }
            Err(reason) => {
                log::warn!(
                    "The TLS certificate files have changed, but were not reloaded. The old certificates remain \
                     in use: {reason}"
                );
                self.tls.rejected = Some(RejectedFiles { files, retry_at_us: now_us + RETRY_INTERVAL_US });
            }
        }
    }

    /// Checks a client whose TLS handshake has completed, before any of its commands run. Returns false if the client
    /// is rejected.
    #[cold]
    pub(crate) fn on_tls_handshake_complete(&mut self, client_index: ClientIndex) -> bool {
        let stream = &mut self.clients[client_index].stream;
        let certificate = stream.peer_certificate();
        // Check the dates here, because a resumed TLS session reuses the client's original certificate, which may have
        // expired since.
        let outdated = certificate.as_ref().and_then(|certificate| certificate.check_dates().err());
        if let Some(reason) = outdated {
            log::warn!("Error accepting a client connection: {reason} {}", self.describe(client_index));
            self.clients.close_asap(client_index);
            return false;
        }
        if !self.acl.protected_mode_allows(&self.config, &self.clients[client_index].stream) {
            self.clients[client_index].stream.write_best_effort(PROTECTED);
            self.stats.rejected_connections += 1;
            self.clients.close_asap(client_index);
            return false;
        }
        if let Some(certificate) = certificate {
            self.authenticate_by_certificate(client_index, certificate);
        }
        true
    }

    /// Authenticates the client, without a password, as the ACL user named in its certificate.
    fn authenticate_by_certificate(&mut self, client_index: ClientIndex, certificate: Certificate) {
        let names = match self.config.tls_auth_clients_user {
            TlsAuthClientsUser::Off => return,
            TlsAuthClientsUser::CommonName => certificate.common_name.into_iter().collect(),
            TlsAuthClientsUser::Uri => certificate.uris,
        };
        let users = &self.acl.users;
        let known = names.iter().find_map(|name| users.find_enabled(name.as_bytes()).map(|id| (name.clone(), id)));
        match known {
            Some((name, id)) => {
                log::debug!("TLS: client authenticated by certificate as user '{}'", name.escape_debug());
                self.clients.set_user(&self.acl, client_index, id);
            }
            None => log::debug!(
                "TLS: no user matches the names in the client certificate: {}",
                names.join(" ").escape_debug()
            ),
        }
    }
}
