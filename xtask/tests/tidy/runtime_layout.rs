//! The layout of the runtime. Each part of the driver and of the handle imports only from those
//! that follow it here.

use super::{check_layers, sources};

#[test]
fn driver_imports_run_one_way() {
    let top = "open housekeeping control_dispatch group_dispatch request_dispatch inbox \
               idle_ticks tick_timer";
    let parts = "report lifecycle peers requests machine log context";
    check_layers("node/runtime/src/driver/", top, parts, |_| false);
}

#[test]
fn handle_imports_run_one_way() {
    // Each part adds methods to the types that the module itself exports.
    let is_exported = |item: &str| item.starts_with(char::is_uppercase) || item == "check_size";
    check_layers(
        "node/runtime/src/handle/",
        "builder tests",
        "remote events join writes admin internals read member",
        is_exported,
    );
}

/// A method anywhere else would be missing from the table of contents, and from its sections.
#[test]
fn node_has_methods_only_in_its_two_files() {
    let is_inherent_impl = |line: &str| {
        let names_node = line.contains(" Node<") || line.contains("::Node<");
        line.trim_start().starts_with("impl") && names_node && !line.contains(" for ")
    };

    let mut files = sources();
    files.retain(|name, text| {
        name.starts_with("node/runtime/") && text.lines().any(is_inherent_impl)
    });

    let names: Vec<String> = files.into_keys().collect();
    assert_eq!(names, ["node/runtime/src/node.rs", "node/runtime/src/node/store.rs"]);
}
