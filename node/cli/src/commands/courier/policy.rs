//! `holm courier add` and `holm courier rekey`, and the warnings about prefixes that will not have
//! the intended effect.

use super::{courier_path, fetch_couriers, fetch_details, format_prefixes};
use crate::client::ClientRequest;
use crate::commands::client::send_request;
use crate::commands::{ClientArgs, Failure, print, print_error};
use axum::http::Method;
use holm_runtime::courier::{Policy, Summary};
use holm_server::http::store::couriers::details::CourierDetails;
use holm_server::terminal::shell_word;
use holm_transport::PublicKey;
use serde_json::json;

#[derive(clap::Args)]
pub(in crate::commands) struct AddArgs {
    /// Local name for the remote cluster
    name: String,
    /// Public key of the remote cluster, as printed by `holm keygen` there
    #[arg(long)]
    key: PublicKey,
    /// Export keys with this literal prefix to the remote cluster; may be repeated
    #[arg(long, value_name = "PREFIX")]
    gives: Vec<String>,
    /// Allow the remote cluster to write keys with this literal prefix; may be repeated
    #[arg(long, value_name = "PREFIX")]
    accepts: Vec<String>,
    /// Allow an empty prefix in --gives or --accepts, which matches all keys
    #[arg(long)]
    all: bool,
    /// Bundles travel in one direction only, as through a data diode; set on both sides
    #[arg(long, conflicts_with = "accepts")]
    one_way: bool,
    /// Replace all settings of an existing courier (to change only the key, use `rekey`); a changed
    /// --gives requires `import --reset` on the remote side
    #[arg(long)]
    replace: bool,
}

/// Runs `holm courier add`, and prints the prefixes that the remote cluster may read and write.
pub(super) async fn add(client_args: &ClientArgs, args: &AddArgs) -> Result<(), Failure> {
    let AddArgs { name, key, gives, accepts, all, one_way, replace } = args;
    let policy =
        Policy { key: *key, gives: gives.clone(), accepts: accepts.clone(), one_way: *one_way };

    // An unset shell variable yields an empty prefix, which members before 0.2.0 accept.
    if policy.has_empty_prefix() && !all {
        return Err(Failure::usage("a prefix is empty; to share all keys, add --all"));
    }

    let before = if *replace { fetch_couriers(client_args).await? } else { Vec::new() };

    let all = if *all { "&all=true" } else { "" };
    let path = format!("{}?replace={replace}{all}", courier_path(name));
    let request = ClientRequest::idempotent(Method::PUT, path, serde_json::to_vec(&policy)?);
    send_request(client_args, &request).await?;

    let summary = format!(
        "{name} gets {}, and may change {}",
        format_prefixes(gives),
        format_prefixes(accepts)
    );
    print(format!("{summary}\n").as_bytes())?;

    let before = before.iter().find(|courier| courier.name == *name);
    let mut warnings = before.map_or_else(Vec::new, |before| replacement_warnings(before, &policy));
    warnings.extend(accepts.iter().filter_map(|prefix| pattern_warning("--accepts", prefix)));
    // The courier exists now, so a failure of this read must not fail the command.
    if let Ok(Some(details)) = fetch_details(client_args, name).await {
        warnings.extend(export_warnings(&details));
    }
    for warning in &warnings {
        print_error(warning);
    }
    Ok(())
}

/// Runs `holm courier rekey`, which replaces the public key of the remote cluster `name`.
pub(super) async fn rekey(
    client_args: &ClientArgs,
    name: &str,
    key: PublicKey,
) -> Result<(), Failure> {
    if fetch_couriers(client_args).await?.iter().any(|courier| courier.own_key == Some(key)) {
        let hint = format!("specify the key that `holm courier key` prints at {name}");
        return Err(format!("this is the key of this cluster itself; {hint}").into());
    }

    let path = format!("{}/key", courier_path(name));
    let body = json!({ "key": key }).to_string();
    send_request(client_args, &ClientRequest::idempotent(Method::PUT, path, body)).await?;
    print(
        format!("{name} has the key {key}; its prefixes, keys and requests are kept\n").as_bytes(),
    )
}

/// Describes the consequences of replacing the policy of the courier `before` with `policy`.
fn replacement_warnings(before: &Summary, policy: &Policy) -> Vec<String> {
    let name = &before.name;
    let old = &before.terms;
    let mut warnings = Vec::new();

    // `--replace` also drops the exported (`gives`) and writable (`accepts`) prefixes that the
    // operator did not repeat. Suggest a command to restore them, if all can be quoted.
    let is_dropped = old.gives.iter().any(|prefix| !policy.gives(prefix))
        || old.accepts.iter().any(|prefix| !policy.accepts(prefix))
        || old.one_way && !policy.one_way;
    if is_dropped {
        let flags = [format_flags("--gives", &old.gives), format_flags("--accepts", &old.accepts)];
        let one_way = if old.one_way { " --one-way" } else { "" };
        let all = if old.has_empty_prefix() { " --all" } else { "" };
        let undo = match flags {
            [Some(gives), Some(accepts)] => format!(
                "; to restore them, run `holm courier add {name} --replace --key {}\
                 {gives}{accepts}{all}{one_way}`",
                policy.key
            ),
            _ => String::new(),
        };
        warnings.push(format!("--replace has dropped the settings that were not repeated{undo}"));
        if old.key != policy.key {
            warnings.push("`holm courier rekey` replaces a key and keeps the prefixes".to_owned());
        }
    }

    // After such a change, the next bundle cannot continue the remote cluster's copy of the keys.
    if old.exported_prefixes() != policy.exported_prefixes() || old.one_way != policy.one_way {
        warnings.push(format!(
            "{name} must import the next bundle with --reset, unless that bundle is its first"
        ));
    }
    warnings
}

/// Explains which keys under the exported prefixes an export omits, unexpectedly for the operator.
pub(super) fn export_warnings(details: &CourierDetails) -> Vec<String> {
    let empty = details.empty_prefixes.iter().filter_map(|empty| match &empty.imported_from {
        Some(source) => Some(format!(
            "`{}` holds only keys imported from {source}, which are never exported again; to pass \
             them on, write them as this cluster's own keys",
            empty.prefix
        )),
        None => pattern_warning("--gives", &empty.prefix),
    });

    let expiring = details.first_ttl_key.as_ref().map(|first| {
        let name = &details.summary.name;
        let count = details.ttl_keys;
        format!(
            "keys with a TTL are not exported, so {name} will lack `{first}` ({count} in total)"
        )
    });
    empty.chain(expiring).collect()
}

/// Returns a warning if the value of `flag` looks like a list or a glob pattern.
fn pattern_warning(flag: &str, prefix: &str) -> Option<String> {
    if !prefix.contains([',', '*']) {
        return None;
    }

    let items = prefix.split(',').map(str::trim).filter(|item| !item.is_empty());
    let intended: Vec<_> = items.map(|item| item.trim_end_matches('*').to_owned()).collect();
    let all = if intended.iter().any(String::is_empty) { " --all" } else { "" };
    let suggestion = format_flags(flag, &intended)
        .filter(|flags| !flags.is_empty() && !flags.contains('*'))
        .map(|flags| format!("; did you mean `{}{all}`?", flags.trim_start()));
    Some(format!(
        "{flag} `{prefix}` is one literal prefix, so commas and `*` have no special meaning{}",
        suggestion.unwrap_or_default()
    ))
}

/// Formats ` FLAG PREFIX` for each prefix, or returns `None` if a prefix can't be quoted.
fn format_flags(flag: &str, prefixes: &[String]) -> Option<String> {
    let format = |prefix: &String| {
        // Without `=`, a prefix that starts with a dash would be taken for a flag.
        let separator = if prefix.starts_with('-') { '=' } else { ' ' };
        Some(format!(" {flag}{separator}{}", shell_word(prefix)?))
    };
    prefixes.iter().map(format).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_in_prefix_gets_suggestion() {
        let warning = |prefix| pattern_warning("--gives", prefix);
        assert_eq!(warning("config/"), None);
        for (prefix, ending) in [
            ("config/, a b/", "`--gives config/ --gives 'a b/'`?"),
            ("-x/*", "`--gives=-x/`?"),
            ("*", "`--gives '' --all`?"),
            ("a/*/b", "no special meaning"),
            ("a\nb,c", "no special meaning"),
        ] {
            assert!(warning(prefix).unwrap().ends_with(ending), "{:?}", warning(prefix));
        }
    }
}
