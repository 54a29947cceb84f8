//! Selects protocols and cipher suites from OpenSSL-style lists (`tls-protocols`, `tls-ciphers`, `tls-ciphersuites`).
//!
//! Entries that rustls does not implement are ignored with a warning. A list is an error only if nothing is left of it.
//!
//! Counterpart in C Redis: `parseProtocolsConfig`; OpenSSL parses the cipher lists.

use std::sync::OnceLock;

use rustls::crypto::aws_lc_rs;
use rustls::{
    CipherSuite, CipherSuiteCommon, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite, version,
};

/// The supported TLS 1.2 suites. OpenSSL's other suites lack forward secrecy or are no longer considered safe.
const CIPHERS: [(&str, CipherSuite); 6] = [
    ("ECDHE-ECDSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-ECDSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
];

/// The supported TLS 1.3 suites.
const SUITES: [(&str, CipherSuite); 3] = [
    ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
    ("TLS_AES_128_GCM_SHA256", CipherSuite::TLS13_AES_128_GCM_SHA256),
];

/// Parses `tls-protocols`. An empty list selects every supported version.
pub fn protocols(text: &str, warnings: &mut Vec<String>) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let (mut selected, mut obsolete) = (Vec::new(), Vec::new());
    for name in text.split_whitespace() {
        match name.to_ascii_lowercase().as_str() {
            "tlsv1.2" => selected.push(&version::TLS12),
            "tlsv1.3" => selected.push(&version::TLS13),
            "tlsv1" | "tlsv1.1" => obsolete.push(name),
            _ => {
                return Err("Invalid tls-protocols specified. Use a combination of 'TLSv1.2' and 'TLSv1.3'.".to_owned());
            }
        }
    }
    match (selected.is_empty(), obsolete.is_empty()) {
        (true, true) => selected = vec![&version::TLS13, &version::TLS12],
        (true, false) => {
            return Err(format!("tls-protocols '{text}' has no supported version; add TLSv1.2 or TLSv1.3"));
        }
        (false, false) => warnings.push(format!("tls-protocols: ignoring the unsupported {}", obsolete.join(", "))),
        (false, true) => {}
    }
    Ok(selected)
}

/// Returns all cipher suites, without rustls's limit on the number of TLS 1.2 records. By default rustls closes a TLS
/// 1.2 AES-GCM connection after 2^24 records because it cannot rekey, and a busy client reaches that in minutes.
/// OpenSSL has no such limit.
fn all() -> &'static [SupportedCipherSuite] {
    static ALL: OnceLock<Vec<SupportedCipherSuite>> = OnceLock::new();
    ALL.get_or_init(|| {
        let unlimited = |suite: &Tls12CipherSuite| {
            let common = CipherSuiteCommon { confidentiality_limit: u64::MAX, ..suite.common };
            let suite = Tls12CipherSuite { common, ..*suite };
            // This suite is leaked only once and then shared by all connections.
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        };
        let known = aws_lc_rs::ALL_CIPHER_SUITES.iter();
        let own = known.map(|suite| match suite {
            SupportedCipherSuite::Tls12(suite) => unlimited(suite),
            SupportedCipherSuite::Tls13(_) => *suite,
        });
        own.collect()
    })
}

/// Returns the selected cipher suites in order of preference. The cipher list for a disabled TLS version is ignored.
pub(crate) fn suites(
    ciphers: &str,
    ciphersuites: &str,
    versions: &[&SupportedProtocolVersion],
    warnings: &mut Vec<String>,
) -> Result<Vec<SupportedCipherSuite>, String> {
    let mut selected = Vec::new();
    if versions.contains(&&version::TLS13) {
        selected.extend(select("tls-ciphersuites", ciphersuites, &SUITES, warnings)?);
    }
    if versions.contains(&&version::TLS12) {
        selected.extend(select("tls-ciphers", ciphers, &CIPHERS, warnings)?);
    }
    Ok(selected.iter().filter_map(|(_, suite)| all().iter().find(|known| known.suite() == *suite)).copied().collect())
}

/// A cipher suite with its OpenSSL name.
type Named = (&'static str, CipherSuite);

/// Evaluates a cipher list as openssl-ciphers(1) describes it, restricted to the `supported` suites.
fn select(directive: &str, text: &str, supported: &[Named], warnings: &mut Vec<String>) -> Result<Vec<Named>, String> {
    if text.trim().is_empty() {
        return Ok(supported.to_vec());
    }
    let (mut selected, mut banned, mut ignored) = (Vec::<Named>::new(), Vec::<Named>::new(), Vec::new());
    // A command such as `@SECLEVEL=2` needs no separator before it.
    let separated = text.replace('@', ":@");
    for word in separated.split([':', ',', ' ', ';']).filter(|word| !word.is_empty()) {
        let (operator, selector) = match word.split_at_checked(1) {
            Some((operator @ ("!" | "-" | "+"), selector)) => (operator, selector),
            _ => ("", word),
        };
        let matched: Vec<Named> =
            supported.iter().filter(|suite| matches(suite, selector, operator.is_empty())).copied().collect();
        match operator {
            "" if word == "@STRENGTH" => selected.sort_by_key(|(name, _)| name.contains("128")),
            // This server always enforces OpenSSL's security level 2, so there is nothing to change.
            "" if word == "@SECLEVEL=2" => {}
            "" if matched.is_empty() => ignored.push(word),
            "" => {
                let new: Vec<_> =
                    matched.iter().filter(|one| !banned.contains(one) && !selected.contains(one)).collect();
                selected.extend(new);
            }
            "+" => selected.sort_by_key(|suite| matched.contains(suite)),
            _ => {
                selected.retain(|suite| !matched.contains(suite));
                if operator == "!" {
                    banned.extend(matched);
                }
            }
        }
    }
    if selected.is_empty() {
        let names: Vec<_> = supported.iter().map(|(name, _)| *name).collect();
        return Err(format!("{directive} '{text}' selects none of the supported suites: {}", names.join(":")));
    }
    if !ignored.is_empty() {
        warnings.push(format!("{directive}: ignoring the unsupported {}", ignored.join(", ")));
    }
    Ok(selected)
}

/// Returns true if `selector` matches the cipher suite. A selector is an OpenSSL or IANA suite name, or several aliases
/// joined by `+`, each of which must include the suite.
fn matches((name, suite): &Named, selector: &str, adds: bool) -> bool {
    let is_in_alias = |alias: &str| match alias.to_ascii_uppercase().as_str() {
        "DEFAULT" | "ALL" | "HIGH" | "TLSV1.2" | "PROFILE=SYSTEM" => true,
        "ECDH" | "ECDHE" | "EECDH" | "KECDHE" | "KEECDH" => true,
        "AES" | "AESGCM" | "FIPS" => name.contains("AES"),
        "AES128" => name.contains("AES128"),
        "AES256" => name.contains("AES256"),
        "CHACHA20" => name.contains("CHACHA20"),
        "ECDSA" | "AECDSA" => name.contains("ECDSA"),
        "ARSA" => name.contains("-RSA-"),
        // In OpenSSL, `AEAD` and `RSA` (RSA key exchange) select none of the supported suites. They still match in
        // cipher list entries that add suites, because a stored redis.conf of Redstart may have them there.
        "AEAD" => adds,
        "RSA" => adds && selector.contains('+') && name.contains("-RSA-"),
        _ => name.eq_ignore_ascii_case(alias),
    };
    suite.as_str() == Some(selector) || selector.split('+').all(is_in_alias)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<&'static str>, String> {
        Ok(select("tls-ciphers", text, &CIPHERS, &mut Vec::new())?.iter().map(|(name, _)| *name).collect())
    }

    #[test]
    fn cipher_lists_follow_the_rules_of_openssl() {
        let all = CIPHERS.map(|(name, _)| name);
        for text in [
            "",
            "DEFAULT",
            "HIGH:!aNULL:!MD5",
            "DEFAULT:-AES128-SHA256",
            "DEFAULT@SECLEVEL=2",
            "ALL:!COMPLEMENTOFDEFAULT:!eNULL",
            "PROFILE=SYSTEM",
            "ECDH:!RSA:!SHA256",
            "HIGH:!RSA+AES:!AEAD",
        ] {
            assert_eq!(names(text).unwrap(), all, "{text}");
        }
        for (text, expected) in [
            ("ECDHE-RSA-AES128-GCM-SHA256:ECDHE-RSA-AES256-GCM-SHA384:AES128-SHA", &[5, 1][..]),
            ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", &[5]),
            ("ECDH+AESGCM:ECDH+CHACHA20:DH+AESGCM:!aNULL", &[0, 1, 4, 5, 2, 3]),
            ("kECDHE+AESGCM", &[0, 1, 4, 5]),
            ("FIPS:!aNULL:!aRSA", &[0, 4]),
            ("ALL:!CHACHA20:-AES128:!ECDSA", &[1]),
            ("!AES:ALL", &[2, 3]),
            ("aRSA:+AES256", &[3, 5, 1]),
            ("AES128+aRSA:AES256+aRSA:@STRENGTH", &[1, 5]),
        ] {
            assert_eq!(names(text).unwrap(), expected.iter().map(|index| all[*index]).collect::<Vec<_>>(), "{text}");
        }
        assert!(names("AES128-SHA256:AES256-SHA256").unwrap_err().contains("selects none of the supported"));
    }

    #[test]
    fn unsupported_entries_cause_a_warning() {
        let mut warnings = Vec::new();
        let versions = protocols("TLSv1.1 tlsv1.2", &mut warnings).unwrap();
        assert_eq!(versions, [&version::TLS12]);
        assert_eq!(suites("AES128-SHA:CHACHA20:!MD5", "unused", &versions, &mut warnings).unwrap().len(), 2);
        let ignoring = "ignoring the unsupported";
        assert_eq!(
            warnings,
            [format!("tls-protocols: {ignoring} TLSv1.1"), format!("tls-ciphers: {ignoring} AES128-SHA")]
        );
    }

    #[test]
    fn a_protocol_list_needs_one_supported_version() {
        assert_eq!(protocols("", &mut Vec::new()).unwrap().len(), 2);
        assert!(protocols("TLSv1.1", &mut Vec::new()).unwrap_err().contains("no supported version"));
        assert!(protocols("SSLv3 TLSv1.2", &mut Vec::new()).is_err());
    }
}
