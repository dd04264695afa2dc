//! The variables with which `holm lock` describes its lock to the command, and the [`Fence`] with
//! which `holm kv` and `holm counter` make a write depend on that lock.

use super::client::check_outcome;
use super::kv::with_param;
use super::{ClientArgs, Endpoint, Failure};
use crate::client::{ClientRequest, ClientResponse};
use axum::http::StatusCode;

const NAME_VARIABLE: &str = "HOLM_LOCK_NAME";
const TOKEN_VARIABLE: &str = "HOLM_LOCK_TOKEN";
const ENDPOINT_VARIABLE: &str = "HOLM_LOCK_ENDPOINT";

/// Returns the variables for the command that runs under the lock `name`.
#[cfg(any(unix, test))]
pub(super) fn variables(
    name: &str,
    token: u64,
    endpoints: &[Endpoint],
) -> [(&'static str, String); 3] {
    let endpoints: Vec<_> = endpoints.iter().map(Endpoint::to_string).collect();
    [
        (NAME_VARIABLE, name.to_owned()),
        (TOKEN_VARIABLE, token.to_string()),
        (ENDPOINT_VARIABLE, endpoints.join(",")),
    ]
}

/// The lock, if any, without which a write must not take effect.
pub(super) struct Fence {
    lock: Option<Lock>,
}

struct Lock {
    name: String,
    token: String,
}

impl Fence {
    /// Returns the fence for writes to `endpoints`: the lock of the innermost `holm lock`, if that
    /// uses one of them. Another cluster would not know the lock.
    pub(super) fn from_env(endpoints: &[Endpoint]) -> Self {
        Self::from_variables(endpoints, |name| std::env::var(name).unwrap_or_default())
    }

    fn from_variables(endpoints: &[Endpoint], variable: impl Fn(&str) -> String) -> Self {
        let lock_endpoints = variable(ENDPOINT_VARIABLE);
        let is_used_by_lock = |endpoint: &Endpoint| {
            let endpoint = endpoint.to_string();
            lock_endpoints.split(',').any(|other| without_http(other) == without_http(&endpoint))
        };

        // If the name or the token is missing, the member refuses the write.
        let lock = || Lock { name: variable(NAME_VARIABLE), token: variable(TOKEN_VARIABLE) };
        Self { lock: endpoints.iter().any(is_used_by_lock).then(lock) }
    }

    /// Sends a write that depends on the lock. Converts an error status into a failure.
    pub(super) async fn send(
        &self,
        client_args: &ClientArgs,
        request: ClientRequest,
    ) -> Result<ClientResponse, Failure> {
        let response = client_args.send(&self.apply(request)).await?;
        self.check(&response)?;
        check_outcome(response)
    }

    /// Makes a write depend on the lock.
    pub(super) fn apply(&self, request: ClientRequest) -> ClientRequest {
        let Some(Lock { name, token }) = &self.lock else { return request };
        with_param(with_param(request, "claim", Some(name)), "token", Some(token))
    }

    /// Fails if a write was refused because of the lock.
    ///
    /// A lost lock is no definite no, on which a script may read the key and try again forever.
    pub(super) fn check(&self, response: &ClientResponse) -> Result<(), Failure> {
        let Some(Lock { name, .. }) = &self.lock else { return Ok(()) };
        let Some(problem) = response.problem() else { return Ok(()) };

        if problem.error == "claim over" {
            let hint = "stop this work, because another holder may have taken over";
            return Err(format!("the write was refused: the lock `{name}` is lost; {hint}").into());
        }

        let names_lock = problem.detail.ends_with(&format!("`{name}`"));
        if response.status == StatusCode::FORBIDDEN && names_lock {
            let hint = "inside `holm lock`, use a token whose prefixes also cover the lock's name";
            return Err(format!("{}: {}; {hint}", problem.error, problem.detail).into());
        }
        Ok(())
    }
}

/// Removes the default scheme, which the user may or may not have written.
fn without_http(endpoint: &str) -> &str {
    endpoint.strip_prefix("http://").unwrap_or(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::exit::EXIT_FAILED;
    use serde_json::json;
    use std::collections::BTreeMap;

    /// Returns the fence for writes to `endpoints`, under a lock that uses two other spellings.
    fn fence_for(endpoints: &str) -> Fence {
        let parse = |list: &str| -> Vec<_> {
            list.split(',').map(|text| Endpoint::parse(text).expect("valid")).collect()
        };
        let variables = BTreeMap::from(variables("a&b", 7, &parse("north,https://south/holm")));
        Fence::from_variables(&parse(endpoints), |name| variables[name].clone())
    }

    #[test]
    fn write_names_lock_only_at_its_endpoints() {
        for (endpoints, is_fenced) in [
            ("north:7680", true),
            ("http://north", true),
            ("west,https://south:443/holm/", true),
            ("north:7681", false),
            ("https://south/other", false),
        ] {
            let request = fence_for(endpoints).apply(ClientRequest::put("k", "", None));
            let expected = if is_fenced { "/v1/kv/k?claim=a%26b&token=7" } else { "/v1/kv/k" };
            assert_eq!(request.path, expected, "{endpoints}");
        }
    }

    #[test]
    fn only_refusal_because_of_lock_is_explained() {
        for (status, error, detail, expected) in [
            (StatusCode::PRECONDITION_FAILED, "claim over", "", Some("the lock `a&b` is lost")),
            (StatusCode::FORBIDDEN, "forbidden", "not `a&b`", Some("cover the lock's name")),
            (StatusCode::FORBIDDEN, "forbidden", "not `k`", None),
            (StatusCode::CONFLICT, "conflict", "", None),
        ] {
            let body = json!({ "error": error, "detail": detail, "hint": "" }).to_string().into();
            let result = fence_for("north").check(&ClientResponse { status, revision: None, body });
            assert_eq!(result.is_err(), expected.is_some(), "{error}: {detail}");

            if let (Err(Failure { code, message }), Some(expected)) = (result, expected) {
                assert!(code == EXIT_FAILED && message.contains(expected), "{code}: {message}");
            }
        }
    }
}
