//! The settings of the outbound proxy, which `holm serve`, `holm join` and `holm recover` share.

use super::{ProxyOverrides, Settings};
use crate::cluster::topology::FileError;
use crate::config::secrets::read_private_file;
use crate::config::setup::{replace_private_file, toml_string};
use holm_transport::Proxy;
use serde::{Deserialize, Deserializer};
use std::path::Path;
use zeroize::Zeroizing;

const CREDENTIALS_HINT: &str = "specify a file with the single line USER:PASSWORD";
/// The name of a joined member's copy of the file with the proxy's credentials.
const CREDENTIALS_FILE: &str = "proxy-credentials";

type FileText = Zeroizing<String>;

impl ProxyOverrides {
    /// Builds the proxy, and returns it with the text of its credentials file. Returns `None` if
    /// the URL is missing or empty.
    pub fn load(&self) -> Result<Option<(Proxy, Option<FileText>)>, FileError> {
        let Some(url) = self.proxy.as_ref().filter(|url| !url.trim().is_empty()) else {
            return Ok(None);
        };

        let invalid = |key| move |error| FileError::new(key, format!("{error}"), "");
        let proxy = Proxy::new(url).map_err(invalid("proxy"))?;
        let exceptions = self.no_proxy.as_deref().unwrap_or_default();
        let proxy = proxy.no_proxy(exceptions).map_err(invalid("no_proxy"))?;

        let Some(path) = &self.proxy_credentials else { return Ok(Some((proxy, None))) };
        let text = read_private_file("proxy_credentials", path, CREDENTIALS_HINT)?;

        // Spaces and `#` may be part of a password, so only line endings are removed.
        let line = text.trim_matches(['\r', '\n']);
        let Some((user, password)) = line.split_once(':').filter(|_| !line.contains(['\r', '\n']))
        else {
            let problem = "is not one line with a colon";
            return Err(FileError::new("proxy_credentials", problem, CREDENTIALS_HINT));
        };
        let proxy = proxy.credentials(user, password).map_err(invalid("proxy_credentials"))?;
        Ok(Some((proxy, Some(text))))
    }

    /// Copies the proxy's credentials into a member's directory, and returns the proxy's lines of
    /// `holm.toml`.
    pub fn save(
        &self,
        directory: &Path,
        credentials: Option<&FileText>,
    ) -> Result<String, FileError> {
        if let Some(text) = credentials {
            replace_private_file(&directory.join(CREDENTIALS_FILE), text)?;
        }

        let settings = [
            ("proxy", self.proxy.as_deref().map(str::trim)),
            ("proxy_credentials", credentials.map(|_| CREDENTIALS_FILE)),
            ("no_proxy", self.no_proxy.as_deref()),
        ];
        let lines = settings
            .into_iter()
            .filter_map(|(key, value)| Some(format!("{key} = {}\n", toml_string(value?))));
        Ok(lines.collect())
    }
}

impl Settings {
    /// Returns the proxy, if one is set.
    pub(super) fn read_proxy(&self) -> Result<Option<Proxy>, FileError> {
        let overrides = ProxyOverrides {
            proxy: self.proxy.clone(),
            proxy_credentials: self.proxy_credentials.clone(),
            no_proxy: self.no_proxy.clone(),
        };
        Ok(overrides.load()?.map(|(proxy, _)| proxy))
    }
}

/// Deserializes an array of strings, or a single string, as a comma-separated list.
pub(super) fn deserialize_list<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or an array of strings")]
    enum List {
        Text(String),
        Entries(Vec<String>),
    }

    Ok(Some(match List::deserialize(deserializer)? {
        List::Text(text) => text,
        List::Entries(entries) => entries.join(","),
    }))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::config::settings::Overrides;
    use crate::config::setup::write_private_file;
    use std::os::unix::fs::PermissionsExt;

    const SETTINGS: &str = "proxy = 'socks5://p'\nproxy_credentials = 'login'\n";

    fn load(settings: &str, login: &str, mode: u32) -> Result<Option<Proxy>, FileError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("login");
        write_private_file(&path, login).unwrap();
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
        Settings::parse(settings, directory.path(), &Overrides::default())?.read_proxy()
    }

    #[test]
    fn exceptions_are_array_or_string() {
        for list in ["['a', 'b']", "'a,b'"] {
            let settings = format!("{SETTINGS}no_proxy = {list}");
            let proxy = load(&settings, "\u{feff}me:sesame\r\n", 0o600).unwrap().unwrap();
            assert!(!proxy.applies_to("b:1") && proxy.applies_to("c:1"), "{list}");
        }
        assert!(load("proxy = ''", "", 0o600).unwrap().is_none());
    }

    #[test]
    fn invalid_credentials_are_not_shown() {
        for (login, mode) in [("sesame", 0o600), ("a:b\nme:sesame", 0o600), ("me:sesame", 0o644)] {
            let error = load(SETTINGS, login, mode).unwrap_err();
            assert_eq!(error.key, "proxy_credentials");
            assert!(!error.to_string().contains("sesame"), "{error}");
        }
    }
}
