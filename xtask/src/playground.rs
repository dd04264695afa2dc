//! `cargo xtask playground`: builds the core simulator as WebAssembly, and writes it with its page
//! and the lessons into one HTML file.

use super::{cross, root, run};
use base64ct::{Base64, Encoding};
use miniz_oxide::deflate::{CompressionLevel, compress_to_vec_zlib};
use serde::Serialize;
use std::path::Path;

const TRIPLE: &str = "wasm32-unknown-unknown";
/// mdBook copies the file into the book, beside the lessons that link to it.
const OUTPUT: &str = "docs/playground.html";

/// A section of the manual's lessons, with the run that its command names.
#[derive(Serialize)]
struct Lesson<'a> {
    name: &'a str,
    title: &'a str,
    paragraphs: Vec<&'a str>,
    /// The SVG of each frame.
    frames: Vec<String>,
    mutation: &'a str,
    schedule: String,
}

pub(super) fn build() -> Result<(), String> {
    let sources = root().join("sim/playground/page");
    let style =
        read(&root().join("node/picture/src/picture.css"))? + &read(&sources.join("page.css"))?;
    let parts = [
        ("{{style}}", style),
        ("{{script}}", script(&sources)?),
        ("{{worker}}", read(&sources.join("worker.js"))?),
        ("{{lessons}}", lessons()?),
        ("{{module}}", compile()?),
    ];

    let mut page = read(&sources.join("page.html"))?;
    for (placeholder, text) in parts {
        page = page.replace(placeholder, &text);
    }

    std::fs::write(root().join(OUTPUT), &page).map_err(|error| format!("{OUTPUT}: {error}"))?;
    println!("{OUTPUT}: {} bytes; open it in a browser", page.len());
    Ok(())
}

/// Joins the page's two modules into one script, because a file can't import another.
fn script(sources: &Path) -> Result<String, String> {
    let modules = read(&sources.join("address.js"))? + &read(&sources.join("page.js"))?;
    Ok(modules.split_inclusive('\n').filter(|line| !line.starts_with("import ")).collect())
}

/// Returns the module, compressed and in Base64.
fn compile() -> Result<String, String> {
    // The simulator reports a failed assertion as a violation, so a panic must unwind. The
    // distributed standard library for this target would abort.
    let mut build = cross::cargo_with_own_standard_library(TRIPLE)?;
    build.env("RUSTFLAGS", "-Cpanic=unwind");
    build.args(["--package", "holm-playground", "--features", "mutations"]);
    build.args(["--profile", "playground", "--crate-type", "cdylib"]);
    run(build)?;

    let path = cross::directory().join(TRIPLE).join("playground/holm_playground.wasm");
    let module = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;

    let module = compress_to_vec_zlib(&module, CompressionLevel::DefaultLevel as u8);
    let mut buffer = vec![0; Base64::encoded_len(&module)];
    Ok(Base64::encode(&module, &mut buffer).expect("the buffer is large enough").to_owned())
}

/// Returns the lessons as JSON for a `<script>` element.
fn lessons() -> Result<String, String> {
    let manual = read(&root().join("docs/guide/lessons.md"))?;
    let sections = manual.split("\n## ").filter(|section| section.contains("sim/lessons/"));
    let lessons = sections.map(lesson).collect::<Result<Vec<_>, _>>()?;

    let json = serde_json::to_string(&lessons).map_err(|error| error.to_string())?;
    Ok(json.replace('<', "\\u003c"))
}

/// Reads a section: its title, its frames, its paragraphs and its command.
fn lesson(section: &str) -> Result<Lesson<'_>, String> {
    let mut blocks = section.split("\n\n");
    let title = blocks.next().unwrap_or_default();
    let paragraphs = blocks.take_while(|block| !block.starts_with("```"));
    let paragraphs = paragraphs.filter(|block| !block.starts_with("![")).collect();

    let images = section.split(['(', ')']).filter(|target| target.ends_with(".svg"));
    let frames = images.map(|target| read(&root().join("docs/guide").join(target)));

    let word_after = |prefix: &str| {
        let rest = section.split(prefix).nth(1);
        let word = rest.and_then(|rest| rest.split([' ', '\n', ')']).next());
        word.ok_or_else(|| format!("the lesson `{title}` lacks `{prefix}`"))
    };

    Ok(Lesson {
        name: word_after("sim/lessons/")?.trim_end_matches(".schedule"),
        title,
        paragraphs,
        frames: frames.collect::<Result<_, _>>()?,
        mutation: word_after("--mutation ")?,
        schedule: read(&root().join(word_after(" replay ")?))?,
    })
}

/// Reads a text file. Git may have changed its line endings.
fn read(path: &Path) -> Result<String, String> {
    let text =
        std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(text.replace("\r\n", "\n"))
}
