//! Describes the file system and the block device under a directory, which decide what a sync
//! costs. The facts come from Linux's `/proc` and `/sys`, and are unknown elsewhere.

use std::fs;
use std::path::{Path, PathBuf};

const UNKNOWN: &str = "unknown";

/// Returns lines that name the directory, its file system and its disk, with a warning if the files
/// are only in memory.
#[must_use]
pub fn describe(directory: &Path) -> String {
    let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    describe_among(&directory, &String::from_utf8_lossy(&mounts))
}

fn describe_among(directory: &Path, mountinfo: &str) -> String {
    // The deepest mount holds the directory. Of several at one path, the last hides the others.
    let mount = mountinfo
        .lines()
        .filter_map(Mount::parse)
        .filter(|mount| directory.starts_with(&mount.path))
        .max_by_key(|mount| mount.path.len());

    let details = match mount {
        Some(mount) => mount.describe(),
        None => format!("file system: {UNKNOWN}\ndisk:        {UNKNOWN}"),
    };
    format!("directory:   {}\n{details}", directory.display())
}

/// A line of `mountinfo`; see proc(5).
struct Mount<'a> {
    /// The device, as `MAJOR:MINOR`.
    device_number: &'a str,
    path: String,
    file_system: &'a str,
    source: &'a str,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let fields: Vec<_> = line.split(' ').collect();
        let [_, _, device_number, _, path, .., file_system, source, _] = fields[..] else {
            return None;
        };

        let mut path = path.to_owned();
        for character in [' ', '\t', '\n', '\\'] {
            let escaped = format!("\\{:03o}", u32::from(character));
            path = path.replace(&escaped, &character.to_string());
        }
        Some(Self { device_number, path, file_system, source })
    }

    fn describe(&self) -> String {
        let Self { file_system, source, .. } = *self;
        if matches!(file_system, "tmpfs" | "ramfs" | "devtmpfs") {
            return format!(
                "file system: {file_system}\n\
                 warning:     a {file_system} is in memory, so syncs do nothing; choose a \
                 directory on a disk"
            );
        }

        let journal = self.journal().unwrap_or(UNKNOWN);
        let disk = self.disk().unwrap_or_else(|| UNKNOWN.to_owned());
        format!("file system: {file_system} on {source}, journal: {journal}\ndisk:        {disk}")
    }

    /// The block device's directory in `/sys`.
    fn device(&self) -> Option<PathBuf> {
        if let Ok(device) = fs::canonicalize(Path::new("/sys/dev/block").join(self.device_number)) {
            return Some(device);
        }

        // Btrfs reports an anonymous device number.
        let source = fs::canonicalize(self.source).ok()?;
        fs::canonicalize(Path::new("/sys/class/block").join(source.file_name()?)).ok()
    }

    fn journal(&self) -> Option<&'static str> {
        match self.file_system {
            "ext2" => Some("no"),
            "ext3" | "xfs" => Some("yes"),
            "btrfs" | "zfs" => Some("no (copy-on-write)"),
            "ext4" => {
                let directory = Path::new("/sys/fs/ext4").join(self.device()?.file_name()?);
                let task = attribute(&directory, "journal_task")?;
                Some(if task == "<none>" { "no" } else { "yes" })
            }
            _ => None,
        }
    }

    /// Names the whole disk, its cache mode, and whether it supports force unit access (FUA).
    fn disk(&self) -> Option<String> {
        let mut disk = self.device()?;
        if disk.join("partition").exists() {
            disk.pop();
        }

        let name = disk.file_name()?.display();
        let model = attribute(&disk, "device/model").unwrap_or_else(|| UNKNOWN.to_owned());
        let cache = attribute(&disk, "queue/write_cache").unwrap_or_else(|| UNKNOWN.to_owned());
        let fua = match attribute(&disk, "queue/fua").as_deref() {
            Some("0") => "no",
            Some(_) => "yes",
            None => UNKNOWN,
        };
        Some(format!("{name}, model: {model}, cache: {cache}, FUA: {fua}"))
    }
}

fn attribute(directory: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(directory.join(name)).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_warns_only_under_a_tmpfs() {
        let mountinfo = "2 1 0:2 / /a\\040b rw shared:1 - tmpfs tmpfs rw\n\
                         1 0 0:1 / / rw - xfs none rw";
        let describe = |path| describe_among(Path::new(path), mountinfo);

        assert!(describe("/a b/c").contains("a tmpfs is in memory"));
        assert!(describe("/a bc").contains("xfs on none, journal: yes"));
        assert!(!describe("/a bc").contains("warning"));
    }
}
