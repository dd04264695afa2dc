//! Accepts the setting `interface`, which chose between two interfaces of the Raft core. Only one
//! is left, so the setting has no effect.

use crate::common::schedule::TextError;
use crate::common::schedule::text::File;

/// Returns the value of a line that sets `interface`, in lower case.
fn interface(words: &[&str]) -> Option<String> {
    let [first, key, value] = words else { return None };
    let is_interface = first.eq_ignore_ascii_case("set") && key.eq_ignore_ascii_case("interface");
    is_interface.then(|| value.to_ascii_lowercase())
}

impl File<'_> {
    /// Removes the lines that set `interface`.
    pub(crate) fn remove_interface(&mut self) -> Result<(), TextError> {
        self.parse_lines(|words| match interface(words).as_deref() {
            None | Some("current" | "released") => Ok(()),
            Some(_) => Err("`interface` is no longer a setting; remove the line".to_owned()),
        })?;

        self.lines.retain(|(_, words)| interface(words).is_none());
        Ok(())
    }
}

/// Returns a note for the user if a core schedule was recorded with the removed interface.
#[cfg(feature = "cli")]
pub(crate) fn interface_note(text: &str) -> Option<&'static str> {
    use crate::core_sim::schedule::text::FORMAT;

    // Numeric files lack the setting, and mark the remaining interface with a comment.
    let file = FORMAT.read(text).ok()?;
    let was_released = if file.version < FORMAT.worded_version {
        !text.lines().any(|line| line.trim() == "# interface current")
    } else {
        let last_value = file.lines.iter().rev().find_map(|(_, words)| interface(words));
        last_value.as_deref() == Some("released")
    };

    was_released.then_some(
        "this schedule was recorded with `interface released`, which is gone, so it now runs \
         differently; check that it still fails without its fix",
    )
}
