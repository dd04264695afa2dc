//! The HTTP interface of a member that waits for its peers to repair its log, and so has no node
//! yet: it is live, not ready, and reports its status.

use super::Gate;
use super::observe::{live_answer, repairing};
use crate::web::answer::json_answer;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use holm_runtime::cluster::status::Status;
use serde_json::json;
use std::sync::Arc;
use tokio::sync::watch;

/// Answers requests from the status alone.
#[derive(Clone)]
pub(in crate::server) struct Repairing {
    pub(in crate::server) gate: Arc<Gate>,
    pub(in crate::server) status: watch::Receiver<Status>,
}

impl Repairing {
    pub(in crate::server) fn answer(&self, request: &Request) -> Response {
        let path = request.uri().path();
        let route = ["/health/live", "/health/ready", "/v1/status", "/v1/cluster"];
        let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
        let route = route.into_iter().find(|route| is_get && *route == path);
        let role = match self.gate.check(request, route) {
            Ok(role) => role.to_string(),
            Err(problem) => return problem.into_response(),
        };
        let status = self.status.borrow();
        match route {
            Some("/health/live") => live_answer(),
            Some("/v1/status") => json_answer(StatusCode::OK, &*status),
            Some("/v1/cluster") => {
                let members = [json!({ "node": status.node, "status": *status, "page": null })];
                let cluster = json!({ "asked": status.node, "role": role, "members": members });
                json_answer(StatusCode::OK, &cluster)
            }
            _ => repairing(status.node).into_response(),
        }
    }
}
