//! Renders a trace as a standalone HTML page.
//!
//! [`page`] embeds the trace, the script and the style sheet in one file, which can be stored,
//! shared and opened offline. The page's content security policy blocks all network requests.

use crate::common::coverage::World;
use crate::common::schedule::Class;
use crate::trace::keywords::RENAMED;
use crate::trace::{TraceError, check};
use holm_picture as picture;
#[doc(hidden)]
pub use holm_picture::escape_html;
use serde_json::{Value, json};

const TEMPLATE: &str = include_str!("view/page.html");
const STYLE: &str = include_str!("view/view.css");
/// The viewer's JavaScript modules. Each imports only from those before it.
const MODULES: [&str; 5] = [
    picture::SCRIPT,
    include_str!("view/index.js"),
    include_str!("view/harm.js"),
    include_str!("view/timeline.js"),
    include_str!("view/view.js"),
];

/// Returns the HTML page for a trace in the format of [`Trace::json`](crate::trace::Trace::json).
///
/// # Errors
/// Fails if the text is not a valid trace.
pub fn page(trace: &str) -> Result<String, TraceError> {
    page_with_origin(trace, None)
}

/// Like [`page`], with a title that also says where the run comes from, such as "seed 7".
///
/// The trace can't say that. Its own seed only draws the delays and timeouts of a schedule, which
/// may have been written by hand, or shrunk from another seed.
#[doc(hidden)]
pub fn page_with_origin(trace: &str, origin: Option<&str>) -> Result<String, TraceError> {
    check(trace)?;

    let header = trace.lines().next().unwrap_or_default();
    let header: Value = serde_json::from_str(header).unwrap_or_default();
    let subject = match (text(&header["world"]), header["program"].as_str()) {
        ("experiment", _) => format!("experiment, seed {}", header["seed"]),
        (_, Some(program)) => format!("check of {program}"),
        (world, None) => format!("{world} simulator"),
    };
    let title = ["holm-sim", &subject].into_iter().chain(origin).collect::<Vec<_>>().join(", ");

    let keywords = World::Core.keywords().into_iter().chain(World::Node.keywords());
    let classes: serde_json::Map<String, Value> =
        keywords.map(|(keyword, class)| (keyword.to_owned(), json!(class_name(class)))).collect();
    let classes = Value::Object(classes).to_string();

    let substitute = |key: &str| match key {
        "title" => Some(escape_html(&title)),
        "style" => Some(format!("{}{STYLE}", picture::STYLE)),
        "script" => Some(script()),
        "classes" => Some(escape_script(&classes)),
        "renamed" => Some(json!(RENAMED).to_string()),
        "trace" => Some(escape_script(trace)),
        _ => None,
    };

    // Substitute in a single pass, so that inserted text is never scanned for placeholders.
    let mut parts = TEMPLATE.split("{{");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (key, rest) = part.split_once("}}").expect("the template closes its placeholders");
        out.push_str(&substitute(key).expect("the template uses known placeholders"));
        out.push_str(rest);
    }
    Ok(out)
}

/// Joins the modules into one script, by removing their imports and `export` keywords.
fn script() -> String {
    let mut script = String::from("\"use strict\";\n");

    // An import may span several lines, up to its semicolon.
    let mut is_import = false;
    for line in MODULES.iter().flat_map(|module| module.lines()) {
        is_import |= line.starts_with("import ");
        if !is_import && !line.starts_with("/** @import ") {
            script.extend([line.strip_prefix("export ").unwrap_or(line), "\n"]);
        }
        is_import &= !line.ends_with(';');
    }
    script
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Escapes JSON for a `<script>` element, so that it cannot close the element or open a comment.
fn escape_script(json: &str) -> String {
    json.replace('<', "\\u003c")
}

/// Returns the name by which the viewer's script knows a class of actions.
const fn class_name(class: Class) -> &'static str {
    match class {
        Class::Link => "link",
        Class::Process => "process",
        Class::Disk => "disk",
        Class::Clock => "clock",
        Class::Operator => "operator",
        Class::Client => "client",
    }
}
