//! Renders a page in a headless Chromium. Tests that use this are `ignore`d.

use std::path::Path;
use std::process::Command;

/// Opens a page at the URL `fragment` in headless Chromium, and returns the rendered DOM.
pub(crate) fn render(page: &Path, fragment: &str) -> String {
    let names = ["chromium", "chromium-browser", "google-chrome", "chrome"];
    let address = format!("file://{}{fragment}", page.display());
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
