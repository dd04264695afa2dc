//! The variables with which `holm lock` describes its lock to the command, and the [`Fence`] with
//! which `holm kv` and `holm counter` make a write depend on that lock.

use super::client::check_outcome;
use super::kv::with_param;
use super::{ClientArgs, Failure};
use crate::client::{ClientRequest, ClientResponse};
use axum::http::StatusCode;

const NAME_VARIABLE: &str = "HOLM_LOCK_NAME";
const TOKEN_VARIABLE: &str = "HOLM_LOCK_TOKEN";
const OPT_OUT: &str = "put `env -u HOLM_LOCK_NAME` before the command, which then ignores the lock";

/// Returns the variables for the command that runs under the lock `name`.
#[cfg(any(unix, test))]
pub(super) fn variables(name: &str, token: u64) -> [(&'static str, String); 2] {
    [(NAME_VARIABLE, name.to_owned()), (TOKEN_VARIABLE, token.to_string())]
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
    /// Returns the lock of the innermost `holm lock`. It applies to every endpoint, because no
    /// address shows to which cluster it leads.
    pub(super) fn from_env() -> Self {
        Self::from_variables(|name| std::env::var(name).unwrap_or_default())
    }

    fn from_variables(variable: impl Fn(&str) -> String) -> Self {
        // A script may use one of the names for a purpose of its own.
        let lock = Lock { name: variable(NAME_VARIABLE), token: variable(TOKEN_VARIABLE) };
        Self { lock: (!lock.name.is_empty() && !lock.token.is_empty()).then_some(lock) }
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
            let problem = format!("the write was refused: the lock `{name}` is lost");
            let hint = "stop this work, because another holder may have taken over";
            let other = "If the write is for another cluster than the lock's";
            return Err(format!("{problem}; {hint}. {other}, {OPT_OUT}").into());
        }

        // A member of 0.1.6 says only in its text that it can't fence a counter or a courier.
        let refusals = ["unknown parameter `claim`", "can't use claim"];
        if refusals.iter().any(|refusal| problem.detail.contains(refusal)) {
            let problem = "the member's release can't make this write depend on a lock";
            return Err(format!("{problem}; upgrade all members, or {OPT_OUT}").into());
        }

        let names_lock = problem.detail.ends_with(&format!("`{name}`"));
        if response.status == StatusCode::FORBIDDEN && names_lock {
            let hint = "inside `holm lock`, use a token whose prefixes also cover the lock's name";
            return Err(format!("{}: {}; {hint}", problem.error, problem.detail).into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::exit::EXIT_FAILED;
    use serde_json::json;
    use std::collections::BTreeMap;

    fn fence_for(lock: &str) -> Fence {
        let variables = BTreeMap::from(variables(lock, 7));
        Fence::from_variables(|name| variables[name].clone())
    }

    #[test]
    fn write_names_any_lock() {
        for (lock, expected) in [("a&b", "/v1/kv/k?claim=a%26b&token=7"), ("", "/v1/kv/k")] {
            assert_eq!(fence_for(lock).apply(ClientRequest::put("k", "", None)).path, expected);
        }
    }

    #[test]
    fn name_without_token_is_no_lock() {
        let variable = |name: &str| if name == NAME_VARIABLE { "job" } else { "" }.to_owned();
        assert!(Fence::from_variables(variable).lock.is_none());
    }

    #[test]
    fn only_refusal_because_of_lock_is_explained() {
        for (status, error, detail, expected) in [
            (StatusCode::PRECONDITION_FAILED, "claim over", "", Some("the lock `a&b` is lost")),
            (StatusCode::FORBIDDEN, "forbidden", "not `a&b`", Some("cover the lock's name")),
            (StatusCode::FORBIDDEN, "forbidden", "not `k`", None),
            (StatusCode::BAD_REQUEST, "bad request", "unknown parameter `claim`", Some("upgrade")),
            (StatusCode::CONFLICT, "conflict", "", None),
        ] {
            let body = json!({ "error": error, "detail": detail, "hint": "" }).to_string().into();
            let result = fence_for("a&b").check(&ClientResponse { status, revision: None, body });
            assert_eq!(result.is_err(), expected.is_some(), "{error}: {detail}");

            if let (Err(Failure { code, message }), Some(expected)) = (result, expected) {
                assert!(code == EXIT_FAILED && message.contains(expected), "{code}: {message}");
            }
        }
    }
}
