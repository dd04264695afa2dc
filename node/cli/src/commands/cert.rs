//! `holm cert`, and the certificate authority that `holm init --tls` creates.

use super::output::print_error;
use super::{Failure, print};
use holm_runtime::config::time::PLAUSIBLE_FROM;
use holm_server::file::secrets::Readers;
use holm_server::setup::{create_private_directory, write_new};
use holm_server::tls::read_key_text;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::ServerName;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use zeroize::Zeroizing;

const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 7_305;
const CERTIFICATE_DAYS: u32 = 730;
/// The first line of the key file. With another CA's key, certificates would name the wrong issuer.
const KEY_HEADER: &str = "# The private key of a Holm CA. Keep it secret; no member needs it.";

const EXAMPLES: &str = "\
Examples:
  holm cert new --ca-key harbour/ca.key --host 10.0.0.1 --host north.example.com --dir renewed

Copy tls.pem and tls.key into the member's directory, and send SIGHUP to the member.";

#[derive(clap::Subcommand)]
pub(super) enum CertAction {
    /// Issue a member's certificate from the CA of `holm init --tls`, valid for two years
    #[command(after_help = EXAMPLES)]
    New {
        /// Private key of the CA
        #[arg(long, value_name = "FILE")]
        ca_key: PathBuf,
        /// Host name or IP address at which clients reach the member; repeat for several
        #[arg(long, required = true, value_delimiter = ',')]
        host: Vec<String>,
        /// Output directory for tls.pem and tls.key; existing files are not overwritten
        #[arg(long)]
        dir: PathBuf,
    },
}

/// Runs `holm cert new`. Accepts only the key of a CA that Holm has created, because the issuer's
/// name is derived from the key, and would be wrong for any other CA.
pub(super) fn run(CertAction::New { ca_key, host, dir }: &CertAction) -> Result<(), Failure> {
    let hint = "specify the ca.key that `holm init --tls` created";
    let text = read_key_text("--ca-key", ca_key, hint, Readers::Owner)?;
    let key = KeyPair::from_pem(&text).ok().filter(|_| text.contains(KEY_HEADER));
    let problem = "is not a Holm CA's key, or has been encrypted or converted";
    let key = key.ok_or_else(|| format!("{} {problem}; {hint}", ca_key.display()))?;

    warn_of_wrong_clock();
    let expiry = Authority(key).issue(host, dir)?;
    print(
        format!("created tls.pem and tls.key in {}, valid until {expiry}\n", dir.display())
            .as_bytes(),
    )
}

/// A certificate authority. Its name derives from its key, so issuing needs only the key.
pub(super) struct Authority(KeyPair);

impl Authority {
    /// Generates a CA, and writes its private key and its certificate to new files.
    pub(super) fn create(key: &Path, certificate: &Path) -> Result<Self, Failure> {
        warn_of_wrong_clock();
        let ca = Self(KeyPair::generate()?);
        let pem = Zeroizing::new(ca.0.serialize_pem());
        write_new(key, Zeroizing::new(format!("{KEY_HEADER}\n{}", *pem)).as_bytes())?;
        write_new(certificate, ca.params()?.self_signed(&ca.0)?.pem().as_bytes())?;
        Ok(ca)
    }

    /// Writes `tls.pem` and `tls.key` for `hosts` and loopback. Returns the expiry date.
    pub(super) fn issue(&self, hosts: &[String], dir: &Path) -> Result<String, Failure> {
        let mut names = ["localhost", "127.0.0.1", "::1"].map(String::from).to_vec();
        for host in hosts {
            let host = parse_host(host).map_err(Failure::usage)?;
            if !names.contains(&host) {
                names.push(host);
            }
        }

        let mut params = base_params("Holm member", names, CERTIFICATE_DAYS)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;

        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &Issuer::new(self.params()?, &self.0))?;

        create_private_directory(dir)
            .map_err(|error| format!("{} cannot be created: {error}", dir.display()))?;
        // An interruption must not leave a temporary file with secrets behind.
        crate::interrupt::defer();
        write_new(&dir.join("tls.key"), Zeroizing::new(key.serialize_pem()).as_bytes())?;
        write_new(&dir.join("tls.pem"), certificate.pem().as_bytes())?;
        Ok(params.not_after.date().to_string())
    }

    /// Returns the parameters of the CA's own certificate.
    fn params(&self) -> Result<CertificateParams, rcgen::Error> {
        // Existing CA certificates have this name, so its form must not change.
        let id = self.0.public_key_raw().last_chunk().map_or(0, |tail| u64::from_be_bytes(*tail));
        let mut params = base_params(&format!("Holm CA {id:016x}"), Vec::new(), CA_DAYS)?;

        // A path length of 0 forbids intermediate CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params)
    }
}

/// Parses an IP address, or a host name that may begin with `*.`. Returns it in the form that
/// rustls accepts in a certificate.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim_matches(['[', ']']);
    let refusal = |hint| format!("a certificate can't name `{}`; {hint}", host.escape_debug());

    // A wildcard is valid if the names that it covers are.
    let domain = host.strip_prefix("*.");
    let covered = domain.map_or_else(|| host.to_owned(), |domain| format!("a.{domain}"));
    if ServerName::try_from(covered).is_err() {
        return Err(refusal("specify a host name or an IP address, without a scheme or a port"));
    }
    if domain.is_some_and(|domain| !domain.trim_end_matches('.').contains('.')) {
        return Err(refusal(
            "clients accept a wildcard only before two or more labels, as in `*.holm.lan`, so \
             name each host",
        ));
    }

    // A client may add the final dot to a name, but ignores a certificate's name that has one.
    Ok(host.trim_end_matches('.').to_owned())
}

/// Returns the parameters of a certificate for `hosts` that expires in `days` days.
fn base_params(
    name: &str,
    hosts: Vec<String>,
    days: u32,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);

    // A machine may boot in 1970, and with a private CA a start date protects nothing.
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = params.not_before + expiry(wall_time(), days);
    Ok(params)
}

/// Returns the end of a validity of `days`, as the time since 1970. If the clock is wrong, the true
/// date may be years later, and only the longest validity is sure to cover it.
fn expiry(now: Duration, days: u32) -> Duration {
    if now < PLAUSIBLE_FROM { PLAUSIBLE_FROM + DAY * CA_DAYS } else { now + DAY * days }
}

fn warn_of_wrong_clock() {
    if wall_time() < PLAUSIBLE_FROM {
        print_error(
            "this machine's clock is wrong, so new certificates are valid for 20 years; for the \
             usual two, set the clock and run `holm cert new`",
        );
    }
}

fn wall_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::server::ParsedCertificate;

    #[test]
    fn host_is_refused_or_valid_for_its_client() {
        let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "a".repeat(59));
        for (host, client_name) in [
            ("north", "north"),
            ("North.LAN", "north.lan"),
            ("north_1.lan", "north_1.lan"),
            ("north.lan.", "north.lan"),
            ("north.lan.", "north.lan."),
            ("*.holm.lan", "north.holm.lan"),
            ("*.holm.lan.", "north.holm.lan"),
            (&format!("*.{longest}"), &format!("n.{longest}")),
            ("10.0.0.1", "10.0.0.1"),
            ("[fd00::2]", "fd00::2"),
        ] {
            let params = base_params("member", vec![parse_host(host).unwrap()], 1).unwrap();
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let certificate = ParsedCertificate::try_from(certificate.der()).unwrap();
            let client_name = ServerName::try_from(client_name).unwrap();
            assert_eq!(rustls::client::verify_server_name(&certificate, &client_name), Ok(()));
        }

        let too_long = format!("*.{longest}a");
        let wildcards = ["*", "*.", "*.lan", "*.lan.", "*.*.holm.lan", "n*.holm.lan", &too_long];
        let others = ["", ".", "north..", "*.10.0.0.1", "*.::1", "10.0.0.1.", "fe80::1%eth0"];
        for host in wildcards.into_iter().chain(others) {
            assert!(parse_host(host).is_err(), "{host}");
        }
    }

    #[test]
    fn certificate_from_wrong_clock_is_valid_years_later() {
        let today = PLAUSIBLE_FROM + 1_000 * DAY;
        for clock in [Duration::ZERO, PLAUSIBLE_FROM - 200 * DAY, today - 200 * DAY] {
            assert!(expiry(clock, CERTIFICATE_DAYS) > today, "{clock:?}");
        }
        assert_eq!(expiry(today, CERTIFICATE_DAYS), today + 730 * DAY);
    }
}
