//! A client's settings from the environment, which `Remote` shares with the command line.

use super::Remote;
use crate::file::secrets::read_client_secret;
use crate::web::access::Token;
use holm_runtime::StateMachine;
use holm_runtime::cluster::topology::FileError;
use std::ffi::OsString;
use std::path::Path;
use zeroize::Zeroizing;

/// The endpoint of a client that names none.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:7680";
/// The variable with the token itself. It has no flag, because all users can see a command line.
const TOKEN_VARIABLE: &str = "HOLM_TOKEN";

impl<S: StateMachine> Remote<S> {
    /// Creates a client from the variables of the `holm` command. An empty one counts as unset.
    ///
    /// | variable | value |
    /// |---|---|
    /// | `HOLM_ENDPOINT` | the endpoints, separated by commas; `127.0.0.1:7680` by default |
    /// | `HOLM_TOKEN_FILE`, or else `HOLM_TOKEN` | a private file with the token, or the token |
    /// | `HOLM_CA` | the file for [`tls`](Self::tls) |
    /// | `HOLM_CERT`, `HOLM_CERT_KEY` | the further files for [`mutual_tls`](Self::mutual_tls) |
    ///
    /// Without a token, it finds those of the members on this machine, as the command does.
    ///
    /// # Errors
    /// Names the first invalid variable or file.
    pub fn from_env() -> Result<Self, FileError> {
        Self::from_variables(variable).map(Self::with_local_tokens)
    }

    fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Result<Self, FileError> {
        let endpoints = variable("HOLM_ENDPOINT").unwrap_or(DEFAULT_ENDPOINT.into());
        let mut remote = Self::new(endpoints.to_string_lossy().split(','));
        if let Some(problem) = remote.invalid_setting {
            return Err(FileError::new("HOLM_ENDPOINT", problem, ""));
        }

        let file = variable("HOLM_TOKEN_FILE");
        if let Some(token) = read_token("HOLM_TOKEN_FILE", file.as_ref().map(Path::new))? {
            remote = remote.token(token.reveal());
        }

        match ["HOLM_CA", "HOLM_CERT", "HOLM_CERT_KEY"].map(variable) {
            [None, None, None] => Ok(remote),
            [Some(ca), None, None] => remote.tls(ca),
            [Some(ca), Some(certificate), Some(key)] => remote.mutual_tls(ca, certificate, key),
            _ => {
                let hint = "set all of HOLM_CA, HOLM_CERT and HOLM_CERT_KEY";
                Err(FileError::new("", "the client certificate is incomplete", hint))
            }
        }
    }
}

/// Reads the token from `file`, which the setting `label` names, or else from `HOLM_TOKEN`.
pub fn read_token(label: &str, file: Option<&Path>) -> Result<Option<Token>, FileError> {
    if let Some(path) = file {
        let hint = "specify a file created by `holm token new --out`";
        let token = parse_token(&read_client_secret(label, path, hint)?);
        let invalid = |problem| FileError::new(label, format!("{}: {problem}", path.display()), "");
        return token.map(Some).map_err(invalid);
    }

    let token = variable(TOKEN_VARIABLE).map(|text| parse_token(&text.to_string_lossy()));
    token.transpose().map_err(|problem| FileError::new(TOKEN_VARIABLE, problem, ""))
}

/// Parses the first line that is neither blank nor a `#` comment.
pub(super) fn parse_token(text: &str) -> Result<Token, String> {
    // The caller may have read the token from a file without decoding it.
    let text = holm_text::decode(text.as_bytes()).map_err(|error| error.to_string())?;
    let text = Zeroizing::new(text);

    let lines = text.split(['\r', '\n']);
    let mut lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.find(|line| !line.is_empty()).unwrap_or_default().parse()
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::testing::Counter;

    #[test]
    fn token_follows_comment_with_any_line_ending() {
        let token = Token::generate().unwrap();
        for newline in ["\n", "\r\n", "\r"] {
            let text = ["\u{feff}# The token", "", token.reveal(), ""].join(newline);
            assert_eq!(parse_token(&text).unwrap().reveal(), token.reveal());
        }
    }

    #[test]
    fn variables_take_effect_or_are_named() {
        for (name, value, expected) in [
            ("HOLM_ENDPOINT", "a, b:1", r#"["http://a:7680", "http://b:1"]"#),
            ("HOLM_ENDPOINT", "a,", "HOLM_ENDPOINT: endpoint 2 is invalid"),
            ("HOLM_TOKEN_FILE", "missing", "HOLM_TOKEN_FILE"),
            ("HOLM_CA", "missing.pem", "missing.pem"),
            ("HOLM_CERT", "client.pem", "set all of"),
        ] {
            let remote = Remote::<Counter>::from_variables(|it| (it == name).then(|| value.into()));
            let text = remote.map_or_else(|error| error.to_string(), |it| format!("{it:?}"));
            assert!(text.contains(expected), "{text}");
        }
    }
}
