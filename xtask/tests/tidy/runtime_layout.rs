//! The parts of the driver and of the handle. Each imports only from those that follow it here.

use super::check_layers;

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
