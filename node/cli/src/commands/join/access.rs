//! Turns the cluster's access rules into the settings of a member that has just joined.

use super::{JoinArgs, replace_file};
use crate::commands::Failure;
use crate::commands::token::token_entry;
use base64ct::{Base64, Encoding};
use holm_runtime::config::access::AccessRules;
use holm_runtime::config::setup::is_loopback;
use holm_runtime::handle::fetch_access_rules;
use holm_runtime::join::JoinError;
use holm_runtime::{Config, Environment};
use holm_server::terminal::format_warnings;
use std::path::Path;
use std::time::Duration;

const CERTIFICATE: &str = "tls.pem";
const PRIVATE_KEY: &str = "tls.key";
const CLIENT_CAS: &str = "client-ca.pem";
/// The number of bytes that fill a PEM line of 64 characters.
const PEM_LINE_BYTES: usize = 48;

const TOKENS_HEADER: &str = "\n# Other settings go above the first [[tokens]].\n";
const UNKNOWN_RULES: &str = "the cluster's access rules are unknown, because a member is older \
    than 0.1.4 or serves no HTTP API; if the cluster has [[tokens]] or tls_client_ca, copy them \
    into holm.toml before you start this member";

/// A new member's settings for authentication and TLS.
#[derive(Default)]
pub(super) struct AccessSettings {
    /// The end of `holm.toml`. Any later key would belong to the last token.
    pub(super) toml: String,
    /// The lines that tell the operator what was configured, and what remains to be done.
    pub(super) report: String,
}

impl AccessSettings {
    /// Fetches the cluster's rules, and writes the files to which the settings refer.
    pub(super) async fn fetch(
        args: &JoinArgs,
        config: &Config,
        env: &Environment,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let result = fetch_access_rules(config, env, &args.ticket, &args.member, timeout).await;
        let Some(report) = result.map_err(|error| fetch_error(config.node, error))? else {
            // Closing the member would break the scripts that grow an open, older cluster.
            let mut settings = Self::from_rules(&AccessRules::default(), &args.dir, &args.http)?;
            settings.warn(UNKNOWN_RULES.into());
            return Ok(settings);
        };

        let mut settings = Self::from_rules(&report.rules, &args.dir, &args.http)?;
        for id in report.unchecked {
            settings.warn(format!(
                "this member has no authentication, like all connected members, but member {id} \
                 is not connected; if it has [[tokens]] or tls_client_ca, copy them into holm.toml"
            ));
        }
        Ok(settings)
    }

    /// Builds the settings of a member in `dir` that serves HTTP on the address `http`.
    fn from_rules(rules: &AccessRules, dir: &Path, http: &str) -> Result<Self, String> {
        let mut settings = Self::default();
        settings.add_tls(rules, dir, http);

        if !rules.client_cas.is_empty() {
            let text: String = rules.client_cas.iter().map(|der| certificate_pem(der)).collect();
            replace_file(&dir.join(CLIENT_CAS), &text)?;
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
            self.warn(format!("the cluster uses TLS, so this member can't start yet; {hint}"));
        } else if rules.has_tls {
            self.warn(format!(
                "the cluster uses TLS, but this member serves plain HTTP on loopback; {hint}, and \
                 set http, tls_cert and tls_key in holm.toml"
            ));
        }
    }

    fn warn(&mut self, warning: String) {
        self.report += &format_warnings(&[warning]);
    }
}

/// Describes a failure after the admission, which the error's own text would deny.
fn fetch_error(node: u64, error: JoinError) -> String {
    let reason = match error {
        JoinError::Refused { why } => {
            format!("{why}; join again with a ticket from `holm members invite --id {node}`")
        }
        JoinError::Unanswered { why, .. } => format!("{why}; join again with the same ticket"),
        other => other.to_string(),
    };
    format!("member {node} was admitted, but did not get the cluster's access rules: {reason}")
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
