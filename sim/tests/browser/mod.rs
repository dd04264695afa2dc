//! Renders a page in a headless Chromium. Tests that use this are `ignore`d.

use std::path::Path;
use std::process::Command;

/// The document that a browser makes of a page, opened at `place`.
pub(crate) fn shown(page: &Path, place: &str) -> String {
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let address = format!("file://{}{place}", page.display());
    // Two browsers can't share a profile.
    let profile = format!("--user-data-dir={}", page.with_extension("browser").display());
    let run = |name| {
        Command::new(name)
            .args(["--headless", "--no-sandbox", "--disable-gpu", "--virtual-time-budget=10000"])
            .args([&profile, "--dump-dom", &address])
            .output()
            .ok()
    };
    let output = names.into_iter().find_map(run).expect("NOT RUN: Chromium is not installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
