//! Refusals as HTTP responses.

use std::fmt::Display;

use axum::{
    Json,
    http::{HeaderValue, StatusCode, header::WWW_AUTHENTICATE},
    response::{IntoResponse, Response},
};
use placement::ledger::Refusal;
use schemars::JsonSchema;
use serde::Serialize;

/// The body of each error.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Error {
    pub(crate) error: Refusal,
}

/// The status of each code. Other codes have 422.
pub(crate) const STATUSES: [(StatusCode, &[&str]); 11] = [
    (StatusCode::BAD_REQUEST, &["invalid"]),
    (StatusCode::UNAUTHORIZED, &["unauthenticated"]),
    (StatusCode::FORBIDDEN, &["denied"]),
    (StatusCode::NOT_FOUND, &["not_found"]),
    (StatusCode::METHOD_NOT_ALLOWED, &["wrong_method"]),
    (StatusCode::CONFLICT, &["conflict", "removed", wire::recovery::HAS_MAJORITY]),
    (StatusCode::PAYLOAD_TOO_LARGE, &["too_large"]),
    (StatusCode::UNPROCESSABLE_ENTITY, &["failed", "unsupported"]),
    (StatusCode::TOO_MANY_REQUESTS, &["over_quota", "busy"]),
    (StatusCode::INTERNAL_SERVER_ERROR, &["internal"]),
    (StatusCode::SERVICE_UNAVAILABLE, &["no_quorum", "unreachable", "no_agent"]),
];

impl From<Refusal> for Error {
    fn from(error: Refusal) -> Error {
        Error { error }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let known = STATUSES.iter().find(|(_, codes)| codes.contains(&self.error.code.as_str()));
        let status = known.map_or(StatusCode::UNPROCESSABLE_ENTITY, |(status, _)| *status);
        let mut response = (status, Json(self)).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// A request that does not follow the description of the API.
pub(crate) fn misuse(code: &str, message: impl Display) -> Refusal {
    Refusal::new(code, message, Some("GET /v1/openapi.json describes all routes"))
}

pub(crate) fn invalid(message: impl Display) -> Refusal {
    misuse("invalid", message)
}
