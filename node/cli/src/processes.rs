//! Reads the process table from Linux's `/proc`. On other systems, it finds no process.

use rustix::process::Pid;
use std::collections::BTreeMap;
use std::fs;

/// A process at the time when it was read.
///
/// `/proc` may belong to an outer PID namespace. `pid` and `group` are valid in the reader's.
#[derive(Clone, Copy)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    /// `None` if the process group was created outside the namespace.
    pub(crate) group: Option<Pid>,
    /// The ids of the process and its parent in the namespace of `/proc`.
    id: i32,
    parent: i32,
    /// The number of levels by which the reader's namespace is below that of `/proc`.
    depth: usize,
    /// Bit N - 1 is set if signal N is ignored.
    ignored_signals: u128,
    is_zombie: bool,
}

impl Process {
    pub(crate) fn current() -> Option<Self> {
        let status = read_status("self")?;
        let depth = field(&status, "NSpid:")?.skip(1).count();
        Self::parse(&status, depth)
    }

    fn read(id: i32, depth: usize) -> Option<Self> {
        Self::parse(&read_status(&id.to_string())?, depth)
    }

    fn parse(status: &str, depth: usize) -> Option<Self> {
        const HEXADECIMAL: u32 = 16;

        let first = |name| field(status, name)?.next();
        let local_id = |name| Pid::from_raw(field(status, name)?.nth(depth)?.parse().ok()?);
        Some(Self {
            pid: local_id("NSpid:")?,
            group: local_id("NSpgid:"),
            id: first("Pid:")?.parse().ok()?,
            parent: first("PPid:")?.parse().ok()?,
            depth,
            ignored_signals: u128::from_str_radix(first("SigIgn:")?, HEXADECIMAL).ok()?,
            is_zombie: first("State:")? == "Z",
        })
    }

    pub(crate) const fn ignores(&self, signal: i32) -> bool {
        self.ignored_signals & (1 << (signal - 1)) != 0
    }

    /// Reads the process again, and returns whether it has yet to exit.
    pub(crate) fn is_alive(&self) -> bool {
        Self::read(self.id, self.depth).is_some_and(|process| !process.is_zombie)
    }

    /// Returns the children that `is_selected` accepts, and all their descendants. Parents precede
    /// their children.
    pub(crate) fn descendants(&self, is_selected: impl Fn(Pid) -> bool) -> Vec<Self> {
        let mut children = BTreeMap::<i32, Vec<Self>>::new();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            if let Ok(id) = entry.file_name().to_string_lossy().parse()
                && let Some(process) = Self::read(id, self.depth)
            {
                children.entry(process.parent).or_default().push(process);
            }
        }

        let mut pending = children.remove(&self.id).unwrap_or_default();
        pending.retain(|child| is_selected(child.pid));

        let mut found = Vec::new();
        while let Some(process) = pending.pop() {
            pending.extend(children.remove(&process.id).unwrap_or_default());
            found.push(process);
        }
        found
    }
}

fn read_status(directory: &str) -> Option<String> {
    // The name of a process need not be UTF-8.
    let bytes = fs::read(format!("/proc/{directory}/status")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the words of the line that begins with `name`.
fn field<'a>(status: &'a str, name: &str) -> Option<std::str::SplitWhitespace<'a>> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::split_whitespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_is_that_of_the_readers_namespace() {
        let status = "Name:\tPid: 1\nState:\tS (sleeping)\nPid:\t900\nPPid:\t800\n\
                      NSpid:\t900\t7\t1\nNSpgid:\t700\t0\t0\nSigIgn:\t0000000000000001\n";
        let process = Process::parse(status, 1).unwrap();
        assert_eq!(Some(process.pid), Pid::from_raw(7));
        assert!(process.ignores(1) && !process.ignores(2));
        assert!(Process::parse(status, 3).is_none());
    }
}
