//! Reloads a member's secrets, tokens and certificates. A signal has no result, so the member can
//! also listen on a Unix socket, where each connection causes a reload and gets its outcome.

use crate::admin::{Admin, record_reload};
use holm_runtime::cluster::topology::FileError;
use holm_runtime::handle::Handle;
use std::convert::Infallible;
use std::future::pending;
use tokio::sync::Notify;

/// The environment variable with the path of the socket.
pub const RELOAD_SOCKET_VARIABLE: &str = "HOLM_RELOAD_SOCKET";
/// The response after a successful reload. Any other response is an error message.
pub const RELOADED: &str = "the secrets, tokens and certificates were reloaded";

const NO_FILE: &str = "tokens and certificates for HTTP were not reloaded, because the program's \
    settings have no file";

pub(super) struct Reloader<'a, L> {
    pub(super) admin: &'a Admin,
    pub(super) node: &'a Handle,
    /// Reads the settings again, or returns `None` if they have no file.
    pub(super) load: L,
}

impl<L: Fn() -> Option<Result<Admin, FileError>>> Reloader<'_, L> {
    /// Reloads the files, and logs and returns what was rejected.
    async fn reload(&self) -> Vec<String> {
        let secrets = self.admin.reload_secrets(self.node).await;
        let settings = (self.load)();
        let has_file = settings.is_some();
        let serving = settings.map_or(Ok(()), |new| self.admin.reload_serving(&new?));
        record_reload(self.node, &secrets, &serving);

        let outcome = "were not reloaded, the previous ones stay in effect";
        let errors = [
            secrets.err().map(|error| format!("the secrets {outcome}: {error}")),
            serving
                .err()
                .map(|error| format!("tokens and certificates for HTTP {outcome}: {error}")),
        ];
        let mut errors: Vec<_> = errors.into_iter().flatten().collect();
        for error in &errors {
            tracing::error!("{error}");
        }

        // Only the caller is told, because no later reload could end such a problem.
        if !has_file {
            tracing::info!("{NO_FILE}");
            errors.push(NO_FILE.to_owned());
        }
        errors
    }

    pub(super) async fn serve_signal(&self, signal: &Notify) -> Infallible {
        loop {
            signal.notified().await;
            self.reload().await;
        }
    }

    /// Binds the socket at once, and returns the future that serves it.
    #[cfg(unix)]
    pub(super) fn serve_socket(&self) -> impl Future<Output = Infallible> {
        use std::time::Duration;
        use tokio::io::AsyncWriteExt;

        const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

        let path = std::env::var_os(RELOAD_SOCKET_VARIABLE).filter(|path| !path.is_empty());
        let listener = path.map(|path| bind(path.as_ref()));
        if let Some(Err(error)) = &listener {
            tracing::warn!("can't listen on {RELOAD_SOCKET_VARIABLE}: {error}; reload with SIGHUP");
        }

        async move {
            let Some(Ok(listener)) = listener else { return pending().await };
            loop {
                let Ok((mut stream, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };

                // The client may have left, and the log has the outcome too.
                let errors = self.reload().await.join("; ");
                let response = if errors.is_empty() { RELOADED } else { &errors };
                let _ = stream.write_all(response.as_bytes()).await;
            }
        }
    }

    #[cfg(not(unix))]
    pub(super) fn serve_socket(&self) -> impl Future<Output = Infallible> {
        pending()
    }
}

/// Replaces the socket of an earlier run. It is private, because errors may quote the files.
#[cfg(unix)]
fn bind(path: &std::path::Path) -> std::io::Result<tokio::net::UnixListener> {
    use std::os::unix::fs::{FileTypeExt, PermissionsExt};

    if path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }

    let listener = tokio::net::UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::testing::{Cluster, Counter};

    #[tokio::test(start_paused = true)]
    async fn reload_without_a_file_is_no_problem() {
        let cluster = Cluster::<Counter>::start(1).await;
        let admin = Admin::from_toml("auth = 'off'").unwrap();
        let node = holm_runtime::handle::NodeInternals::handle(&cluster[1]);

        assert_eq!(Reloader { admin: &admin, node, load: || None }.reload().await, [NO_FILE]);
        assert_eq!(cluster[1].diagnose().await.problems, []);
    }
}
