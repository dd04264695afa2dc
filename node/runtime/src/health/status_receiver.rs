//! [`StatusReceiver`], through which a program follows a member's status.

use super::status::Status;
use tokio::sync::watch::{self, error::RecvError};

/// Follows a member's [`Status`]. Created by [`Node::status`](crate::Node::status).
///
/// The methods are those of tokio's `watch::Receiver`, but return copies, so nothing that a program
/// keeps can block the member. A receiver does not keep the member running.
#[derive(Clone, Debug)]
pub struct StatusReceiver(pub(crate) watch::Receiver<Status>);

impl StatusReceiver {
    /// Returns the current status.
    #[must_use]
    pub fn borrow(&self) -> Status {
        self.0.borrow().clone()
    }

    /// Returns the current status, and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Status {
        self.0.borrow_and_update().clone()
    }

    /// Returns whether there is a status that is not marked as seen.
    ///
    /// # Errors
    /// If the member has stopped.
    pub fn has_changed(&self) -> Result<bool, RecvError> {
        self.0.has_changed()
    }

    /// Waits for a status that is not marked as seen, and marks it. Dropping the future marks none.
    ///
    /// # Errors
    /// If the member has stopped, and its last status is seen.
    #[cfg_attr(madsim, expect(clippy::disallowed_methods, reason = "only applications wait"))]
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        self.0.changed().await
    }

    /// Waits until `condition` accepts the current status, and returns that status.
    ///
    /// # Errors
    /// If the member has stopped, and `condition` rejects its last status.
    #[cfg_attr(madsim, expect(clippy::disallowed_methods, reason = "only applications wait"))]
    pub async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&Status) -> bool,
    ) -> Result<Status, RecvError> {
        loop {
            let status = self.borrow_and_update();
            if condition(&status) {
                return Ok(status);
            }
            self.changed().await?;
        }
    }
}
