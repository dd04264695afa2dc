//! Turns the cluster's access rules into the settings of a member that has just joined.

use crate::cluster::topology::FileError;
use crate::config::access::{AccessRules, ReportedRules};
use crate::config::settings::FileToken;
use crate::config::setup::{is_loopback, replace_private_file, toml_string};
use base64ct::{Base64, Encoding};
use std::path::Path;

const CERTIFICATE: &str = "tls.pem";
const PRIVATE_KEY: &str = "tls.key";
const CLIENT_CAS: &str = "client-ca.pem";
/// The number of bytes that fill a PEM line of 64 characters.
const PEM_LINE_BYTES: usize = 48;

const TOKENS_HEADER: &str = "\n# Other settings go above the first [[tokens]].\n";
const UNKNOWN_RULES: &str = "the cluster's access rules are unknown, because a member serves no \
    HTTP API; if the cluster has [[tokens]] or tls_client_ca, copy them into holm.toml before you \
    start this member";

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
    /// Converts the cluster's rules, if they are known, and writes the files to which the settings
    /// refer into `dir`. `http` is the address of the member's HTTP API.
    pub fn create(
        report: Option<ReportedRules>,
        dir: &Path,
        http: &str,
    ) -> Result<Self, FileError> {
        let Some(report) = report else {
            // Closing the member would break the scripts that grow an open, older cluster.
            let mut settings = Self::from_rules(&AccessRules::default(), dir, http)?;
            settings.warnings.push(UNKNOWN_RULES.into());
            return Ok(settings);
        };

        let mut settings = Self::from_rules(&report.rules, dir, http)?;
        for id in report.unchecked {
            settings.warnings.push(format!(
                "this member has no authentication, like all connected members, but member {id} \
                 is not connected; if it has [[tokens]] or tls_client_ca, copy them into holm.toml"
            ));
        }
        Ok(settings)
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
            settings.report += "Clients need one of the cluster's tokens.\n";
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
            self.report += &format!("Its endpoint is https://{http}.\n");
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
