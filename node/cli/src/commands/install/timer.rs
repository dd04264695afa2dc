//! Enables the timer of a member's daily backup, with the link that `systemctl enable` would make.

use super::disk::at;
use std::io::ErrorKind;
use std::path::Path;
use std::{fs, os};

const TEMPLATE: &str = "holm-backup@.timer";
/// The directory of the package's units.
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";

/// Makes the member `name` start its timer. `units` is the directory of the administrator's units.
/// Returns the line for the report.
pub(super) fn enable(units: &Path, name: &str) -> Result<String, String> {
    let timer = format!("holm-backup@{name}.timer");
    let wants = units.join(format!("holm@{name}.service.wants"));
    fs::create_dir_all(&wants).map_err(at(&wants))?;

    // Without the package, the units are installed by hand.
    let directory = if units.join(TEMPLATE).exists() { ".." } else { PACKAGED_UNITS };
    let link = wants.join(&timer);
    match os::unix::fs::symlink(Path::new(directory).join(TEMPLATE), &link) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(at(&link)(error)),
        _ => Ok(format!("enabled {timer}, for a daily backup in /var/lib/holm-backups/{name}\n")),
    }
}
