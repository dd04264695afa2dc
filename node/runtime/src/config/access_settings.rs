//! Turns the cluster's access rules into the settings of a member that has just joined.

use crate::cluster::topology::FileError;
use crate::config::access::{AccessRules, ReportedRules};
use crate::config::admin_token::{
    ADMIN_TOKEN, AUTH_OFF_TOML, TOKENS_HEADER, admin_entry, load_or_create_token,
};
use crate::config::settings::{FileToken, Off};
use crate::config::setup::{is_loopback, replace_private_file, toml_string};
use base64ct::{Base64, Encoding};
use std::path::Path;

const CERTIFICATE: &str = "tls.pem";
const PRIVATE_KEY: &str = "tls.key";
const CLIENT_CAS: &str = "client-ca.pem";
/// The number of bytes that fill a PEM line of 64 characters.
const PEM_LINE_BYTES: usize = 48;

/// A new member's settings for authentication and TLS.
#[derive(Default)]
pub struct AccessSettings {
    /// The end of `holm.toml`. Any later key would belong to the last token.
    pub toml: String,
    /// The lines that tell the operator what was configured.
    pub report: String,
    /// What remains to be done.
    pub warnings: Vec<String>,
    /// Whether clients need a token or a certificate.
    pub has_authentication: bool,
}

impl AccessSettings {
    /// Converts the cluster's rules, and writes the files to which the settings refer into `dir`.
    /// `http` is the address of the member's HTTP API.
    ///
    /// If the rules are unknown or have no authentication, the member gets a token of its own,
    /// unless `auth` turns authentication off.
    pub fn create(
        report: Option<ReportedRules>,
        dir: &Path,
        http: &str,
        auth: Option<Off>,
    ) -> Result<Self, FileError> {
        let has_rules = report.is_some();
        let rules = report.map(|report| report.rules).unwrap_or_default();
        let mut settings = Self::from_rules(&rules, dir, http)?;
        if settings.has_authentication {
            return Ok(settings);
        }

        if auth == Some(Off::Off) {
            settings.toml += AUTH_OFF_TOML;
            settings.report += "Clients need no token.\n";
            return Ok(settings);
        }

        if has_rules {
            settings.warnings.push(
                "the other members serve everyone, so the cluster is degraded until all agree; \
                 copy this member's [[tokens]] to the others, or replace it with auth = \"off\", \
                 before another member joins"
                    .to_owned(),
            );
        }

        let path = dir.join(ADMIN_TOKEN);
        settings.toml += &admin_entry("local", &load_or_create_token(dir)?);
        settings.report += &format!("Clients need this member's own token, {}.\n", path.display());
        Ok(Self { has_authentication: true, ..settings })
    }

    /// Builds the settings of a member in `dir` that serves HTTP on the address `http`.
    fn from_rules(rules: &AccessRules, dir: &Path, http: &str) -> Result<Self, FileError> {
        let has_authentication = !rules.client_cas.is_empty() || !rules.tokens.is_empty();
        let mut settings = Self { has_authentication, ..Self::default() };
        settings.add_tls(rules, dir, http);

        if !rules.client_cas.is_empty() {
            let text: String = rules.client_cas.iter().map(|der| certificate_pem(der)).collect();
            replace_private_file(&dir.join(CLIENT_CAS), &text)?;
            settings.toml += &format!("tls_client_ca = \"{CLIENT_CAS}\"\n");
            settings.report += "Clients need a certificate, as on the other members.\n";
        }

        if !rules.tokens.is_empty() {
            let entries: Vec<_> = rules.tokens.iter().map(token_entry).collect();
            settings.toml += TOKENS_HEADER;
            settings.toml += &entries.join("\n");
            settings.report +=
                "Clients need one of the cluster's tokens; pass it with --token-file.\n";
        }
        Ok(settings)
    }

    /// Enables TLS if `dir` has a certificate, or if the member would otherwise be more open than
    /// its cluster. No member has the CA's key, so the join can't supply a certificate.
    fn add_tls(&mut self, rules: &AccessRules, dir: &Path, http: &str) {
        let has_certificate = [CERTIFICATE, PRIVATE_KEY].iter().all(|name| dir.join(name).exists());
        let needs_certificate =
            !rules.client_cas.is_empty() || (rules.has_tls && !is_loopback(http));
        if has_certificate || needs_certificate {
            self.toml += &format!("tls_cert = \"{CERTIFICATE}\"\ntls_key = \"{PRIVATE_KEY}\"\n");
        }

        let hint = format!(
            "put {CERTIFICATE} and {PRIVATE_KEY} from `holm cert new` into {}",
            dir.display()
        );
        if has_certificate {
            self.report +=
                &format!("Its endpoint is https://{http}; pass the cluster's CA with --ca.\n");
        } else if needs_certificate {
            self.warnings
                .push(format!("the cluster uses TLS, so this member can't start yet; {hint}"));
        } else if rules.has_tls {
            self.warnings.push(format!(
                "the cluster uses TLS, but this member serves plain HTTP on loopback; {hint}, and \
                 set http, tls_cert and tls_key in holm.toml"
            ));
        }
    }
}

/// Returns the text of a `[[tokens]]` entry.
pub fn token_entry(FileToken { name, role, prefixes, couriers, hash }: &FileToken) -> String {
    format!(
        "[[tokens]]\nname = {}\nrole = \"{role}\"\n{}{}hash = {}\n",
        toml_string(name),
        toml_list("prefixes", prefixes.as_deref()),
        toml_list("couriers", couriers.as_deref()),
        toml_string(hash)
    )
}

/// Returns the TOML line that sets `key` to `values`, or nothing if there are no values.
fn toml_list(key: &str, values: Option<&[String]>) -> String {
    let Some(values) = values else { return String::new() };
    let values: Vec<_> = values.iter().map(|value| toml_string(value)).collect();
    format!("{key} = [{}]\n", values.join(", "))
}

fn certificate_pem(der: &[u8]) -> String {
    let lines: Vec<_> = der.chunks(PEM_LINE_BYTES).map(Base64::encode_string).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::TokenRole;
    use crate::config::token::Token;

    #[test]
    fn member_without_the_clusters_tokens_gets_its_own() {
        let open = ReportedRules { rules: AccessRules::default(), unchecked: Vec::new() };
        for report in [None, Some(open)] {
            let dir = tempfile::tempdir().unwrap();
            let create = |auth| {
                AccessSettings::create(report.clone(), dir.path(), "127.0.0.1:1", auth).unwrap()
            };
            assert_eq!(create(Some(Off::Off)).toml, AUTH_OFF_TOML);

            let toml = create(None).toml;
            let text = std::fs::read_to_string(dir.path().join(ADMIN_TOKEN)).unwrap();
            assert!(toml.contains(&text.trim().parse::<Token>().unwrap().hash().to_string()));
            assert_eq!(create(None).toml, toml, "a repeated join keeps the token");
        }
    }

    #[test]
    fn auth_off_never_opens_a_member_of_a_closed_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let rules = AccessRules { client_cas: [vec![1]].into(), ..AccessRules::default() };
        let report = Some(ReportedRules { rules, unchecked: Vec::new() });

        let settings = AccessSettings::create(report, dir.path(), "a:1", Some(Off::Off)).unwrap();
        assert!(settings.toml.contains("tls_client_ca") && !settings.toml.contains("auth"));
    }

    #[test]
    fn report_names_the_options_that_a_client_needs() {
        let dir = tempfile::tempdir().unwrap();
        for name in [CERTIFICATE, PRIVATE_KEY] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }

        let token = FileToken {
            name: "admin".to_owned(),
            role: TokenRole::Admin,
            prefixes: None,
            couriers: None,
            hash: String::new(),
        };
        let rules = AccessRules { tokens: [token].into(), ..AccessRules::default() };

        let report = AccessSettings::from_rules(&rules, dir.path(), "north:7680").unwrap().report;
        assert!(report.contains("--token-file") && report.contains("--ca"), "{report}");
    }

    #[test]
    fn missing_certificate_is_tolerated_only_on_loopback_without_client_cas() {
        let dir = tempfile::tempdir().unwrap();
        let requires_tls = |rules: &AccessRules, http: &str| {
            AccessSettings::from_rules(rules, dir.path(), http).unwrap().toml.contains("tls_cert")
        };

        let mut rules = AccessRules::default();
        assert!(!requires_tls(&rules, "north:7680"));
        rules.has_tls = true;
        assert!(requires_tls(&rules, "north:7680"));
        assert!(!requires_tls(&rules, "localhost:7680"));
        rules.client_cas.insert(vec![1]);
        assert!(requires_tls(&rules, "localhost:7680"));
    }
}
