//! The parts of the driver and of the handle, which `docs/internals/architecture.md` shows.

use super::core_layout::{code_in, leaves_through_super};
use super::{first_name, first_names};

/// Checks that each of the `parts` of `module` imports only those after it, and the names in
/// `shared`. Files outside the parts must be listed in `top`, and may import anything.
fn check(module: &str, top: &str, parts: &str, shared: impl Fn(&str) -> bool) {
    let prefix = format!("crate::{module}::");
    let mut violations = Vec::new();

    for (path, code) in code_in(&format!("node/runtime/src/{module}/")) {
        let own = first_name(&path);
        if top.split(' ').any(|name| name == own) {
            continue;
        }

        let allowed: Vec<&str> = parts.split(' ').skip_while(|part| *part != own).collect();
        assert!(!allowed.is_empty(), "{path} is in no part of the {module}");
        assert!(!leaves_through_super(&path, &code), "{path}: write crate:: for super::");

        let imports = code.split(&prefix).skip(1).flat_map(first_names);
        let upward = imports.filter(|item| !allowed.contains(item) && !shared(item));
        violations.extend(upward.map(|item| format!("{path} imports {prefix}{item}")));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn driver_imports_run_one_way() {
    let top = "open housekeeping control_dispatch group_dispatch request_dispatch inbox \
               idle_ticks tick_timer";
    check("driver", top, "report lifecycle peers requests machine log context", |_| false);
}

#[test]
fn handle_imports_run_one_way() {
    // Each part adds methods to the types that the module itself exports.
    let is_exported = |item: &str| item.starts_with(char::is_uppercase) || item == "check_size";
    check(
        "handle",
        "builder tests",
        "remote events join writes admin internals read member",
        is_exported,
    );
}
