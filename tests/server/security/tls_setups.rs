//! TLS setups with certificates from `openssl`, tested with `openssl s_client` against this server and Redis 7.0.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::prerequisites::{redis7_binary, skip_missing};
use crate::harness::{Server, TempDir, binary, free_port, status, wait_until};

const EC: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const LEAF: &str = "basicConstraints=CA:FALSE";
const CA: &str = "basicConstraints=critical,CA:TRUE";
/// The directives of a server that reloads the files which `Pki::install` writes.
const RELOADING: &str = "tls-ca-cert-file @trusted.crt\ntls-auto-reload-interval 1";

/// A directory with certificates. It starts with the root CA `ca` and the certificate `node` that `ca` has issued.
struct Pki(TempDir);

impl Pki {
    fn new() -> Option<Pki> {
        if Command::new("openssl").arg("version").output().is_err() {
            skip_missing("openssl");
            return None;
        }
        let pki = Pki(TempDir::new());
        pki.root("ca", "-newkey rsa:2048");
        pki.issue("node", "ca", LEAF);
        Some(pki)
    }

    fn openssl(&self, args: &str) {
        let output = Command::new("openssl").args(args.split(' ')).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "openssl {args}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn root(&self, name: &str, options: &str) {
        self.openssl(&format!("req -x509 {options} -nodes -keyout {name}.key -out {name}.crt -subj /CN={name}"));
    }

    fn issue(&self, name: &str, issuer: &str, extensions: &str) {
        self.issue_with(name, issuer, extensions, EC, "-sha256");
    }

    fn issue_with(&self, name: &str, issuer: &str, extensions: &str, key: &str, signature: &str) {
        self.openssl(&format!("req -new {key} -nodes -keyout {name}.key -out request -subj /CN={name}"));
        self.0.write("extensions", extensions);
        let extensions = if extensions.is_empty() { "" } else { " -extfile extensions" };
        self.openssl(&format!(
            "x509 -req -in request -CA {issuer}.crt -CAkey {issuer}.key -out {name}.crt {signature}{extensions}"
        ));
    }

    /// Writes the certificates `parts` into one file.
    fn bundle(&self, name: &str, parts: &[&str]) {
        let text: String = parts.iter().map(|part| self.0.read(&format!("{part}.crt"))).collect();
        self.0.write(&format!("{name}.crt"), &text);
    }

    /// Copies the certificate `name` and its key to `own`, and the certificates `cas` to `trusted`.
    fn install(&self, name: &str, cas: &[&str]) {
        self.bundle("trusted", cas);
        self.bundle("own", &[name]);
        self.0.write("own.key", &self.0.read(&format!("{name}.key")));
    }

    /// Starts `program` with the certificate `own` and the given directives, in which `@` stands for this directory.
    fn start(&self, program: &Path, own: &str, directives: &str) -> (Server, u16) {
        let (dir, port, tls_port) = (TempDir::new(), free_port(), free_port());
        let text = format!(
            "port {port}\ntls-port {tls_port}\nbind 127.0.0.1\nsave \"\"\ntls-cert-file @{own}.crt\n\
             tls-key-file @{own}.key\n{directives}\n"
        );
        let file = dir.write("redis.conf", &text.replace(" @", &format!(" {}/", self.0.path().display())));
        match Server::on_port(dir, Command::new(program).arg(file), port) {
            Ok(server) => (server, tls_port),
            Err(_) => panic!("{} does not start with: {directives}", program.display()),
        }
    }

    /// Returns the output of a client that presents the certificate `client` and sends PING.
    fn connect(&self, port: u16, client: &str, options: &str) -> String {
        // Security level 0 lets the client present weak certificates.
        let args = format!(
            "s_client -ign_eof -cipher DEFAULT@SECLEVEL=0 -connect 127.0.0.1:{port} -cert {client}.crt -key {client}.key {options}"
        );
        let mut command = Command::new("openssl");
        command.args(args.split_whitespace()).current_dir(self.0.path());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        // A rejected client may have exited already.
        let _ = child.stdin.take().unwrap().write_all(b"PING\r\nQUIT\r\n");
        String::from_utf8_lossy(&child.wait_with_output().unwrap().stdout).into_owned()
    }

    /// Asserts that both servers accept exactly the clients in `accepted`, with TLS 1.2 and TLS 1.3.
    #[track_caller]
    fn check(&self, own: &str, directives: &str, accepted: &[&str], rejected: &[&str]) {
        for program in [Some(binary()), redis7_binary("redis-server")].iter().flatten() {
            let (_server, port) = self.start(program, own, directives);
            for client in accepted.iter().chain(rejected) {
                for version in ["-tls1_2", "-tls1_3"] {
                    let is_served = self.connect(port, client, version).contains("+PONG");
                    assert_eq!(is_served, accepted.contains(client), "{program:?}, {directives}: {client} {version}");
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn tls_enforces_the_constraints_of_every_ca_in_the_file() {
    let Some(pki) = Pki::new() else { return };
    pki.issue("for-servers", "ca", &format!("{CA}\nextendedKeyUsage=serverAuth"));
    pki.issue("web", "for-servers", LEAF);
    pki.issue("limited", "ca", &format!("{CA},pathlen:0\nnameConstraints=critical,permitted;DNS:example.org"));
    pki.issue("inside", "limited", "subjectAltName=DNS:a.example.org");
    pki.issue("outside", "limited", "subjectAltName=DNS:a.example.com");
    pki.issue("outside-ca", "limited", &format!("{CA}\nsubjectAltName=DNS:a.example.com"));
    pki.issue("sub-ca", "limited", CA);
    pki.issue("too-deep", "sub-ca", "subjectAltName=DNS:b.example.org");
    pki.issue("by-leaf", "node", LEAF);
    pki.bundle("all", &["for-servers", "limited", "sub-ca", "node", "ca"]);
    let rejected = ["web", "outside", "outside-ca", "too-deep", "by-leaf"];
    pki.check("node", "tls-ca-cert-file @all.crt", &["node", "inside"], &rejected);

    // If the CA file lacks the root CA, Redis rejects every client. Redstart trusts the intermediate CAs, within their
    // constraints.
    pki.bundle("rootless", &["for-servers", "limited"]);
    let (_server, port) = pki.start(&binary(), "node", "tls-ca-cert-file @rootless.crt");
    for client in ["inside", "web", "outside", "outside-ca", "node"] {
        assert_eq!(pki.connect(port, client, "").contains("+PONG"), client == "inside", "{client}");
    }
}

#[test]
#[ignore = "slow"]
fn tls_enforces_the_root_after_a_key_rollover_and_honors_distrust() {
    let Some(pki) = Pki::new() else { return };
    pki.root("old", &format!("{EC} -addext nameConstraints=critical,permitted;DNS:example.org"));
    pki.openssl(&format!("req -new {EC} -nodes -keyout new.key -out request -subj /CN=old"));
    pki.0.write("extensions", &format!("{CA}\nsubjectKeyIdentifier=hash\nauthorityKeyIdentifier=keyid:always"));
    pki.openssl("x509 -req -in request -CA old.crt -CAkey old.key -out new.crt -extfile extensions");
    for (name, host) in [("inside", "example.org"), ("outside", "example.com")] {
        pki.issue(name, "new", &format!("subjectAltName=DNS:{host}\nauthorityKeyIdentifier=keyid:always"));
    }
    pki.issue("middle", "ca", CA);
    pki.issue("by-distrusted", "middle", LEAF);
    pki.openssl("x509 -in middle.crt -trustout -addreject clientAuth -out distrusted.crt");
    pki.bundle("all", &["new", "old", "distrusted", "ca"]);
    pki.check("node", "tls-ca-cert-file @all.crt", &["inside", "node"], &["outside", "by-distrusted"]);
}

#[test]
#[ignore = "slow"]
fn tls_reload_keeps_the_cas_of_a_directory_that_disappears() {
    let Some(pki) = Pki::new() else { return };
    pki.root("own", EC);
    fs::create_dir(pki.0.join("cas")).unwrap();
    fs::copy(pki.0.join("ca.crt"), pki.0.join("cas/ca.crt")).unwrap();
    pki.openssl("rehash cas");
    let (server, port) = pki.start(&binary(), "own", "tls-ca-cert-dir @cas\ntls-auto-reload-interval 1");
    fs::rename(pki.0.join("cas"), pki.0.join("moved")).unwrap();
    wait_until("the reload is refused", || server.log().contains("The old certificates remain in use"));
    assert!(pki.connect(port, "node", "").contains("+PONG"));
}

#[test]
#[ignore = "slow"]
fn tls_reload_does_not_switch_to_a_ca_that_rejects_the_certificate_in_use() {
    let Some(pki) = Pki::new() else { return };
    pki.root("new-ca", EC);
    pki.issue("new-node", "new-ca", LEAF);
    pki.install("node", &["ca"]);
    let (server, port) = pki.start(&binary(), "own", RELOADING);
    let is_served = |client| pki.connect(port, client, "").contains("+PONG");
    pki.install("new-node", &["new-ca"]);
    wait_until("the refusal", || server.log().contains("do not verify the certificate in use"));
    assert!(is_served("node") && !is_served("new-node"));

    // A rotation works in two steps, with both CAs trusted in between.
    let serial = server.client().info("tls_server_cert_serial");
    pki.install("new-node", &["ca", "new-ca"]);
    wait_until("the new certificate", || server.client().info("tls_server_cert_serial") != serial);
    assert!(is_served("node") && is_served("new-node"));
    pki.install("new-node", &["new-ca"]);
    wait_until("the old CA to be dropped", || !is_served("node"));

    pki.install("node", &["ca"]);
    let path = server.client().config("tls-cert-file");
    assert_eq!(server.client().call(&["CONFIG", "SET", "tls-cert-file", &path]), status("OK"));
    assert!(is_served("node"));
}

#[test]
#[ignore = "slow"]
fn tls_reload_switches_to_a_new_ca_if_the_certificate_is_about_to_expire() {
    let Some(pki) = Pki::new() else { return };
    pki.root("new-ca", EC);
    pki.issue("new-node", "new-ca", LEAF);
    pki.issue_with("expiring", "ca", LEAF, EC, "-days 0");
    pki.install("expiring", &["ca"]);
    let (_server, port) = pki.start(&binary(), "own", RELOADING);
    pki.install("new-node", &["new-ca"]);
    wait_until("a client of the new CA to be served", || pki.connect(port, "new-node", "").contains("+PONG"));
}

#[test]
#[ignore = "slow"]
fn tls_reload_renews_a_certificate_whose_ca_is_not_configured() {
    let Some(pki) = Pki::new() else { return };
    pki.root("clients", EC);
    pki.issue("renewed", "ca", LEAF);
    pki.install("node", &["clients"]);
    let (server, _) = pki.start(&binary(), "own", RELOADING);
    let serial = server.client().info("tls_server_cert_serial");
    pki.install("renewed", &["clients"]);
    wait_until("the new certificate", || server.client().info("tls_server_cert_serial") != serial);
}

#[test]
#[ignore = "slow"]
fn replica_names_a_rejected_certificate() {
    let Some(pki) = Pki::new() else { return };
    pki.root("other", EC);
    pki.issue("foreign", "other", LEAF);
    pki.issue_with("expired", "ca", LEAF, EC, "-days -1");
    let (_master, port) = pki.start(&binary(), "node", "tls-ca-cert-file @ca.crt");
    let cases = [
        ("expired", "ca", "it rejected this server's certificate (CertificateExpired)"),
        ("foreign", "ca", "it rejected this server's certificate (UnknownCA)"),
        ("node", "other", "this server rejected its certificate (UnknownIssuer)"),
    ];
    for version in ["TLSv1.2", "TLSv1.3"] {
        for (own, trusted, cause) in cases {
            let directives = format!(
                "tls-ca-cert-file @{trusted}.crt\ntls-protocols {version}\ntls-replication yes\nreplicaof 127.0.0.1 {port}"
            );
            let (replica, _) = pki.start(&binary(), own, &directives);
            wait_until(cause, || replica.client().info("master_link_error").contains(cause));
            assert!(!replica.log().contains("has reached maxclients"), "{}", replica.log());
        }
    }
}

#[test]
#[ignore = "slow"]
fn tls_accepts_unusual_client_certificates() {
    let Some(pki) = Pki::new() else { return };
    pki.issue("version-1", "ca", "");
    pki.issue("is-ca", "ca", &format!("{CA}\nextendedKeyUsage=clientAuth"));
    pki.issue("policy", "ca", "certificatePolicies=critical,1.2.3.4");
    pki.issue_with("long-salt", "ca", LEAF, EC, "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max");
    pki.issue_with("long-serial", "ca", LEAF, EC, &format!("-set_serial 0x{}", "7f".repeat(30)));
    pki.root("domain", &format!("{EC} -addext nameConstraints=critical,permitted;URI:example.org"));
    pki.issue("workload", "domain", "subjectAltName=URI:spiffe://example.org/app");
    pki.issue("foreign", "domain", "subjectAltName=URI:spiffe://example.com/app");
    pki.issue("server-only", "ca", "extendedKeyUsage=serverAuth");
    pki.openssl("x509 -in ca.crt -trustout -addtrust clientAuth -out trusted.crt");
    pki.issue("pathlen", "ca", "basicConstraints=CA:FALSE,pathlen:0");
    pki.issue("crl", "ca", "crlDistributionPoints=critical,URI:http://example.org/ca.crl");
    pki.bundle("all", &["trusted", "domain"]);
    let accepted = ["version-1", "is-ca", "policy", "long-salt", "long-serial", "workload", "pathlen", "crl"];
    pki.check("long-serial", "tls-ca-cert-file @all.crt", &accepted, &["foreign", "server-only"]);
    pki.openssl("x509 -in ca.crt -trustout -addreject clientAuth -out distrusted.crt");
    pki.check("node", "tls-ca-cert-file @distrusted.crt", &[], &["node"]);
}

#[test]
#[ignore = "slow"]
fn tls_rejects_weak_certificates_and_logs_why() {
    let Some(pki) = Pki::new() else { return };
    pki.issue_with("sha1", "ca", LEAF, EC, "-sha1");
    pki.issue_with("short", "ca", LEAF, "-newkey rsa:1024", "-sha256");
    let (server, port) = pki.start(&binary(), "node", "tls-ca-cert-file @ca.crt");
    pki.issue_with("pss-sha1", "ca", LEAF, EC, "-sha1 -sigopt rsa_padding_mode:pss");
    for (client, reason) in [
        ("pss-sha1", "the certificate is signed with SHA-1"),
        ("sha1", "signed with SHA-1"),
        ("short", "shorter than 2048 bits"),
    ] {
        assert!(!pki.connect(port, client, "").contains("+PONG"), "{client}");
        wait_until(reason, || server.log().contains(reason));
    }
}

#[test]
#[ignore = "slow"]
fn tls_works_with_rsa_pss_keys() {
    let Some(pki) = Pki::new() else { return };
    pki.issue_with("pss", "ca", LEAF, "-newkey rsa-pss -pkeyopt rsa_keygen_bits:2048", "-sha256");
    let common = "tls-ca-cert-file @ca.crt\ntls-replication yes\nrepl-diskless-sync-delay 0";
    let (master, port) = pki.start(&binary(), "pss", common);
    assert!(pki.connect(port, "pss", "-tls1_3").contains("+PONG"));
    assert!(!pki.connect(port, "node", "-tls1_2").contains("+PONG"));
    wait_until("the log names the cause", || master.log().contains("An RSA-PSS key needs TLS 1.3"));
    let (replica, _) = pki.start(&binary(), "pss", &format!("{common}\nreplicaof 127.0.0.1 {port}"));
    wait_until("the replica is connected", || replica.client().info("master_link_status") == "up");
}

#[test]
#[ignore = "slow"]
fn tls_names_a_pinned_client_among_the_accepted_issuers() {
    let Some(pki) = Pki::new() else { return };
    pki.0.write("bare.cnf", "[req]\ndistinguished_name=names\n[names]\n");
    for name in ["pinned", "unknown"] {
        pki.root(name, &format!("{EC} -config bare.cnf -addext keyUsage=digitalSignature"));
    }
    pki.issue("by-pinned", "pinned", LEAF);
    pki.bundle("all", &["ca", "pinned"]);
    pki.check("node", "tls-ca-cert-file @all.crt", &["node", "pinned"], &["unknown", "by-pinned"]);
    // A Java client presents its certificate only if the server lists that certificate's issuer in the handshake.
    let (_server, port) = pki.start(&binary(), "node", "tls-ca-cert-file @all.crt");
    let output = pki.connect(port, "pinned", "").replace(' ', "");
    assert!(output.contains("CAnames\nCN=ca\nCN=pinned\n"), "{output}");
}

#[test]
#[ignore = "slow"]
fn tls_accepts_a_ca_that_becomes_valid_after_startup() {
    let Some(pki) = Pki::new() else { return };
    pki.0.write("index", "");
    pki.0.write(
        "ca.cnf",
        &format!(
            "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\n\
             policy=names\nx509_extensions=ext\n[names]\ncommonName=supplied\n[ext]\n{CA}\n"
        ),
    );
    pki.openssl(&format!("req -new {EC} -nodes -keyout later.key -out request -subj /CN=later"));
    let start = Command::new("date").args(["-u", "-d", "+3 seconds", "+%y%m%d%H%M%SZ"]).output().unwrap().stdout;
    let start = String::from_utf8(start).unwrap();
    pki.openssl(&format!(
        "ca -batch -notext -config ca.cnf -selfsign -keyfile later.key -in request -out later.crt -days 30 -startdate {}",
        start.trim()
    ));
    pki.issue("client", "later", LEAF);
    let (_server, port) = pki.start(&binary(), "node", "tls-ca-cert-file @later.crt\ntls-auto-reload-interval 0");
    wait_until("the client is served", || pki.connect(port, "client", "").contains("+PONG"));
}

#[test]
#[ignore = "slow"]
fn tls_ignores_unusable_parts_of_the_ca_directory() {
    let Some(pki) = Pki::new() else { return };
    for dir in ["unhashed", "hashed"] {
        fs::create_dir(pki.0.join(dir)).unwrap();
        fs::copy(pki.0.join("ca.crt"), pki.0.join(&format!("{dir}/ca.crt"))).unwrap();
    }
    pki.openssl("rehash hashed");
    std::os::unix::fs::symlink("removed.pem", pki.0.join("hashed/12345678.0")).unwrap();
    pki.check("node", "tls-ca-cert-dir @hashed", &["node"], &[]);
    pki.check("node", "tls-ca-cert-dir @unhashed", &[], &["node"]);
    for dir in ["unhashed", "missing"] {
        pki.check("node", &format!("tls-ca-cert-file @ca.crt\ntls-ca-cert-dir @{dir}"), &["node"], &[]);
    }
    let (server, _) = pki.start(&binary(), "node", "tls-ca-cert-dir @unhashed");
    assert!(server.log().contains("run 'openssl rehash "), "{}", server.log());
}

#[test]
#[ignore = "slow"]
fn tls_uses_the_supported_part_of_cipher_and_protocol_lists() {
    let Some(pki) = Pki::new() else { return };
    let directives = "tls-ca-cert-file @ca.crt\ntls-protocols \"TLSv1.1 TLSv1.2 TLSv1.3\"\n\
                      tls-ciphers ECDH+AESGCM:DH+AESGCM:!aNULL@SECLEVEL=2";
    pki.check("node", directives, &["node"], &[]);
    let log = pki.start(&binary(), "node", directives).0.log();
    assert!(log.contains("unsupported TLSv1.1.") && log.contains("unsupported DH+AESGCM."), "{log}");
}

#[test]
#[ignore = "slow"]
fn tls_decrypts_keys_of_older_and_newer_tools() {
    let Some(pki) = Pki::new() else { return };
    pki.bundle("encrypted", &["node"]);
    for command in [
        "ec -aes128",
        "ec -des3",
        "pkcs8 -topk8 -v1 PBE-SHA1-3DES",
        "pkcs8 -topk8 -v2 aes256 -v2prf hmacWithSHA1",
        "pkcs8 -topk8 -scrypt",
    ] {
        pki.openssl(&format!("{command} -in node.key -out encrypted.key -passout pass:secret"));
        pki.check("encrypted", "tls-ca-cert-file @ca.crt\ntls-key-file-pass secret", &["node"], &[]);
    }
}

#[test]
#[ignore = "slow"]
fn tls_logs_the_cause_when_the_sni_is_not_a_dns_name() {
    let Some(pki) = Pki::new() else { return };
    let (server, port) = pki.start(&binary(), "node", "tls-ca-cert-file @ca.crt");
    for name in ["redis_1.internal", "127.0.0.1"] {
        assert!(pki.connect(port, "node", &format!("-servername {name}")).contains("+PONG"), "{name}");
    }
    assert!(!pki.connect(port, "node", "-servername localhost:6379").contains("+PONG"));
    wait_until("the log names the cause", || server.log().contains("(SNI) that is not a valid DNS name"));
}

#[test]
fn tls_certificate_name_with_a_nul_matches_no_user() {
    let Some(pki) = Pki::new() else { return };
    pki.issue("ann", "ca", "subjectAltName=URI:app:ann");
    // The option `-subj` cannot express a NUL, so edit a certificate and sign it again.
    pki.issue("ann-x", "ca", "");
    pki.openssl("x509 -in ann-x.crt -outform DER -out edited");
    let mut bytes = fs::read(pki.0.join("edited")).unwrap();
    let name = bytes.windows(5).position(|window| window == b"ann-x").unwrap();
    bytes[name + 3] = 0;
    fs::write(pki.0.join("edited"), bytes).unwrap();
    pki.openssl("x509 -in edited -inform DER -clrext -signkey ann-x.key -out self-signed");
    // The URI is "app:ann\0x".
    pki.0.write("extensions", "subjectAltName=DER:300b86096170703a616e6e0078");
    pki.openssl("x509 -in self-signed -CA ca.crt -CAkey ca.key -extfile extensions -out ann-x.crt");
    for field in ["CN", "URI"] {
        let directives = format!(
            "tls-ca-cert-file @ca.crt\nrequirepass secret\ntls-auth-clients-user {field}\n\
             user ann on +ping\nuser app:ann on +ping"
        );
        let (_server, port) = pki.start(&binary(), "node", &directives);
        assert!(pki.connect(port, "ann", "").contains("+PONG"), "{field}");
        assert!(pki.connect(port, "ann-x", "").contains("-NOAUTH"), "{field}");
    }
}
