//! Creates a [`NodeBuilder`] from a member's `holm.toml`.

use crate::StateMachine;
use crate::cluster::topology::FileError;
use crate::config::settings::Settings;
use crate::handle::{Node, NodeBuilder};
use std::path::Path;

impl<S: StateMachine> NodeBuilder<S> {
    /// Like [`Config::from_dir`](crate::Config::from_dir), and also applies the keys that are
    /// options of the builder: `priority`, `adaptive_timeouts`, and those of the proxy.
    ///
    /// # Errors
    /// Returns an error that names the first invalid file and the offending key.
    pub fn from_dir(directory: impl AsRef<Path>) -> Result<Self, FileError> {
        Settings::load(directory.as_ref(), |settings| {
            let builder = Node::builder(settings.to_config(directory.as_ref())?);
            let mut builder = builder.adaptive_timeouts(settings.adaptive_timeouts.unwrap_or(true));
            if let Some(proxy) = settings.read_proxy()? {
                builder = builder.proxy(proxy);
            }

            // `Settings::parse` has checked the bounds.
            if let Some(Ok(priority)) = settings.priority.map(u8::try_from) {
                builder = builder.priority(priority);
            }
            Ok(builder)
        })
    }
}
