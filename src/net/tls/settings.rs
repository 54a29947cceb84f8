//! [`Settings`] and what comes of them: [`TlsContext`], of which an [`Acceptor`] is made for those who connect, and a
//! [`Connector`] for where we connect to.
//!
//! *Duty:* read the files, choose protocols and ciphers, say what is wrong. *Does not know:* which directive or flag says
//! what, nor the time: whether a certificate is still valid is for whoever shows it. *Invariant:* a key fits its certificate.
//! *Counterpart in C Redis:* `tlsConfigure`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, IpAddr, Ipv4Addr, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig, SupportedProtocolVersion};

use super::chain::Chain;
use super::ciphers;
use super::files::{Identity, certificates, certificates_of_dir};
use super::trust::{TrustStore, Verifier};

/// How both sides speak, and whom they trust.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub ca_file: String,
    pub ca_dir: String,
    /// In the words of OpenSSL.
    pub protocols: String,
    pub ciphers: String,
    pub ciphersuites: String,
}

/// Whether those who connect are asked for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Off,
    Optional,
    Required,
}

/// For connections that others open.
#[derive(Clone, Debug)]
pub struct Acceptor(pub(super) Arc<ServerConfig>);

/// For connections that this process opens.
#[derive(Clone, Debug)]
pub struct Connector {
    pub(super) config: Arc<ClientConfig>,
    /// Told to the server if a name was given.
    pub(super) name: ServerName<'static>,
}

impl Connector {
    /// The client's side for a connection that is read and written by somebody else.
    pub fn session(&self) -> io::Result<ClientConnection> {
        ClientConnection::new(Arc::clone(&self.config), self.name.clone()).map_err(io::Error::other)
    }
}

/// What the settings say, read once for all that is made of it.
pub struct TlsContext {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    /// The certificates that are trusted: those of this machine unless others are named.
    pub trusted: Vec<CertificateDer<'static>>,
    has_configured_cas: bool,
    store: Arc<TrustStore>,
    /// Parts of the settings that are ignored, each as a sentence without its final period.
    pub warnings: Vec<String>,
}

impl Settings {
    pub fn read(&self) -> Result<TlsContext, String> {
        let (mut provider, mut warnings) = (aws_lc_rs::default_provider(), Vec::new());
        let versions = ciphers::protocols(&self.protocols, &mut warnings)?;
        provider.cipher_suites = ciphers::suites(&self.ciphers, &self.ciphersuites, &versions, &mut warnings)?;
        let has_configured_cas = !self.ca_file.is_empty() || !self.ca_dir.is_empty();
        let trusted = self.trusted(&mut warnings)?;
        let store = Arc::new(TrustStore::new(&trusted));
        Ok(TlsContext { provider: Arc::new(provider), versions, trusted, has_configured_cas, store, warnings })
    }

    fn trusted(&self, warnings: &mut Vec<String>) -> Result<Vec<CertificateDer<'static>>, String> {
        let mut trusted = Vec::new();
        if !self.ca_file.is_empty() {
            trusted.extend(certificates(Path::new(&self.ca_file))?);
        }
        if !self.ca_dir.is_empty() {
            trusted.extend(certificates_of_dir(Path::new(&self.ca_dir), warnings));
        }
        if self.ca_file.is_empty() && self.ca_dir.is_empty() {
            let found = SYSTEM_BUNDLES.iter().find_map(|path| certificates(Path::new(path)).ok());
            trusted = found.unwrap_or_default();
        }
        Ok(trusted)
    }
}

impl TlsContext {
    /// Reads what a side shows of itself; a key that does not fit is an error.
    pub fn load_identity(&self, files: &Identity) -> Result<Arc<CertifiedKey>, String> {
        files.load(&self.provider)
    }

    pub fn acceptor(
        &self,
        certified_key: &Arc<CertifiedKey>,
        client_auth: ClientAuth,
        prefer_server_ciphers: bool,
        session_resumption: bool,
    ) -> Result<Acceptor, String> {
        let clients = match client_auth {
            ClientAuth::Off => WebPkiClientVerifier::no_client_auth(),
            client_auth => self.verifier(true, client_auth == ClientAuth::Required),
        };
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.versions)
            .map_err(|error| error.to_string())?;
        let mut config = builder.with_client_cert_verifier(clients).with_cert_resolver(resolver(certified_key));
        config.ignore_client_order = prefer_server_ciphers;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        if session_resumption {
            config.ticketer = aws_lc_rs::Ticketer::new().map_err(|error| error.to_string())?;
        } else {
            config.send_tls13_tickets = 0;
        }
        Ok(Acceptor(Arc::new(config)))
    }

    /// `name`: what the server is told to whom the connection goes. `anybody`: no certificate is too bad.
    pub fn connector(
        &self,
        certified_key: Option<&Arc<CertifiedKey>>,
        name: Option<&str>,
        insecure: bool,
    ) -> Result<Connector, String> {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(!insecure, false));
        let mut config = match certified_key {
            None => builder.with_no_client_auth(),
            Some(certified_key) => builder.with_client_cert_resolver(resolver(certified_key)),
        };
        config.resumption = Resumption::in_memory_sessions(32);
        // rustls sends no SNI for an IP address, and it cannot send a name that is not a valid DNS name.
        let unnamed = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0])));
        let name = name.map_or(Ok(unnamed), |name| {
            ServerName::try_from(name.to_owned()).map_err(|_| {
                format!("the server name (SNI) '{name}' is not a valid DNS name; it must not include a port")
            })
        })?;
        Ok(Connector { config: Arc::new(config), name })
    }

    fn verifier(&self, checks_chain: bool, client_auth_mandatory: bool) -> Arc<Verifier> {
        let store = checks_chain.then(|| Arc::clone(&self.store));
        Arc::new(Verifier { store, client_auth_mandatory, algorithms: self.provider.signature_verification_algorithms })
    }

    /// How far the certificates of `own` lead.
    pub fn chain(&self, certified_key: &CertifiedKey) -> Chain {
        // Those of the machine say little about whom clients know: they are older or newer than theirs.
        let configured = if self.has_configured_cas { self.trusted.as_slice() } else { &[] };
        Chain::of(&certified_key.cert, configured)
    }
}

/// Where distributions keep what they trust: Debian, Fedora, SUSE, Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

fn resolver(certified_key: &Arc<CertifiedKey>) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(Arc::clone(certified_key)))
}
