//! The keywords of actions in coverage counts and JSON traces. Programs read both, so they keep the
//! older keywords that schedules have replaced.

/// The keywords that have changed, each followed by the older one.
pub(crate) const RENAMED: &[(&str, &str)] = &[
    ("partition", "part"),
    ("duplicate", "repeat"),
    ("throttle", "narrow"),
    ("isolate-island", "island-off"),
    ("corrupt-packets", "garble"),
    ("power-cut-in-io", "lights-out"),
    ("power-cut-at-file-change", "cut-at-files"),
    ("power-cut-at-term", "cut-at-term"),
    ("power-cut-in-stall", "cut-amid-stall"),
    ("power-cut-after-failed-sync", "fail-sync-and-cut"),
    ("fill-disk", "fill"),
    ("flip-bit", "rot"),
    ("misdirect-write", "misdirect"),
    ("ignore-syncs", "lie"),
    ("clock-rate", "rate"),
    ("clock-jump", "jump"),
    ("add-learner", "learn"),
    ("replace", "swap"),
    ("monotonic-read", "read-on"),
    ("issue-ticket", "issue"),
    ("present-ticket", "present"),
    ("update-session", "browse"),
];

/// The actions that traces show as another action with `lasting=0`.
pub(crate) const SPLIT_OFF: &[(&str, &str)] =
    &[("corrupt-log", "rot"), ("crash-point", "cut-amid-stall")];

/// Returns the keyword under which an action is counted and traced.
pub fn reported_keyword(keyword: &'static str) -> &'static str {
    let changed = RENAMED.iter().chain(SPLIT_OFF).find(|(current, _)| *current == keyword);
    changed.map_or(keyword, |(_, older)| older)
}

pub(crate) fn is_split_off(keyword: &str) -> bool {
    SPLIT_OFF.iter().any(|(current, _)| *current == keyword)
}
