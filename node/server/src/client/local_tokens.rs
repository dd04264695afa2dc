//! Finds the tokens of the members on this machine, for a client that was given none.
//!
//! A member's directory has its token in `admin.token`, and its endpoint in `holm.toml`. The search
//! only supplies a token for an endpoint that the client has already chosen, so no file can change
//! where a request goes.

mod directory;

use super::Endpoint;
use super::environment::{DEFAULT_ENDPOINT, parse_token};
use crate::web::access::Token;
use directory::{Owner, TrustedDirectory};
use holm_runtime::config::admin_token::ADMIN_TOKEN;
use holm_runtime::config::settings::Settings;
use holm_runtime::config::setup::{CONFIG, TOPOLOGY};
use std::fs;
use std::path::{Path, PathBuf};

/// The directory into which `holm install` copies members. Only root can add an entry to it.
pub(super) const INSTALLED_MEMBERS: &str = "/etc/holm";

/// A token, and the only endpoint that may receive it.
#[derive(Clone, Debug)]
pub(super) struct LocalToken {
    pub(super) endpoint: Endpoint,
    pub(super) token: Token,
}

/// Returns the token of each endpoint that belongs to one of the user's members near
/// `working_directory`, or to a member in `installed`.
pub(super) fn find(
    endpoints: &[Endpoint],
    working_directory: &Path,
    installed: &Path,
) -> Vec<LocalToken> {
    if !endpoints.iter().any(Endpoint::is_loopback) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for path in nearby_directories(working_directory) {
        found.extend(read_member(&path, Owner::CurrentUser));
    }
    for path in subdirectories(installed) {
        found.extend(read_member(&path, Owner::AnyUser));
    }

    endpoints.iter().filter_map(|endpoint| choose(&found, endpoint)).collect()
}

/// Returns the token for `endpoint`, unless several clusters have that endpoint. Only one of them
/// can be running, and must not receive another's token.
fn choose(found: &[LocalToken], endpoint: &Endpoint) -> Option<LocalToken> {
    let mut candidates = found.iter().filter(|candidate| candidate.endpoint == *endpoint);
    let first = candidates.next()?;
    candidates.all(|other| other.token.hash() == first.token.hash()).then(|| first.clone())
}

/// Lists `directory`, its subdirectories, and the members of any cluster among those.
fn nearby_directories(directory: &Path) -> Vec<PathBuf> {
    let mut paths = vec![directory.to_owned()];
    for child in subdirectories(directory) {
        if child.join(TOPOLOGY).exists() {
            paths.extend(subdirectories(&child));
        }
        paths.push(child);
    }
    paths
}

/// Lists the subdirectories that are not symbolic links.
fn subdirectories(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.map(|entry| entry.path()).collect()
}

/// Returns the token of the member in `path`, if that member serves plain HTTP on loopback.
fn read_member(path: &Path, owner: Owner) -> Option<LocalToken> {
    let directory = TrustedDirectory::open(path, owner)?;
    let token = parse_token(&directory.read(ADMIN_TOKEN)?).ok()?;
    let config = directory.read(CONFIG)?;
    let settings = Settings::parse(&config, path, &<_>::default()).ok()?;

    let endpoint = Endpoint::parse(settings.http.as_deref().unwrap_or(DEFAULT_ENDPOINT)).ok()?;
    let is_local = endpoint.is_loopback() && settings.tls_cert.is_none();
    is_local.then_some(LocalToken { endpoint, token })
}

#[cfg(all(test, unix))]
mod tests;
