//! Converts refusals to HTTP responses.

use std::fmt::Display;

use axum::{
    Json,
    http::{HeaderValue, StatusCode, header::WWW_AUTHENTICATE},
    response::{IntoResponse, Response},
};
use model::error::{ErrorCode, Refusal};
use schemars::JsonSchema;
use serde::Serialize;

/// The body of every error response.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Error {
    pub(crate) error: Refusal,
}

/// The HTTP status for each error code. Unlisted codes map to 422.
pub(crate) const STATUSES: [(StatusCode, &[ErrorCode]); 11] = [
    (StatusCode::BAD_REQUEST, &[ErrorCode::Invalid]),
    (StatusCode::UNAUTHORIZED, &[ErrorCode::Unauthenticated]),
    (StatusCode::FORBIDDEN, &[ErrorCode::Denied, ErrorCode::SignInAgain]),
    (StatusCode::NOT_FOUND, &[ErrorCode::NotFound]),
    (StatusCode::METHOD_NOT_ALLOWED, &[ErrorCode::WrongMethod]),
    (
        StatusCode::CONFLICT,
        &[
            ErrorCode::Conflict,
            ErrorCode::Unconfirmed,
            ErrorCode::Removed,
            ErrorCode::HasMajority,
            ErrorCode::LongPause,
        ],
    ),
    (StatusCode::PAYLOAD_TOO_LARGE, &[ErrorCode::TooLarge]),
    (StatusCode::UNPROCESSABLE_ENTITY, &[ErrorCode::Failed, ErrorCode::Unsupported]),
    (StatusCode::TOO_MANY_REQUESTS, &[ErrorCode::OverQuota, ErrorCode::Busy]),
    (StatusCode::INTERNAL_SERVER_ERROR, &[ErrorCode::Internal]),
    (StatusCode::SERVICE_UNAVAILABLE, &[ErrorCode::NoQuorum, ErrorCode::Unreachable, ErrorCode::NoAgent]),
];

impl From<Refusal> for Error {
    fn from(error: Refusal) -> Error {
        Error { error }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let known = STATUSES.iter().find(|(_, codes)| codes.contains(&self.error.code));
        let status = known.map_or(StatusCode::UNPROCESSABLE_ENTITY, |(status, _)| *status);
        let mut response = (status, Json(self)).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// Returns the error for a request that violates the API specification.
pub(crate) fn misuse(code: ErrorCode, message: impl Display) -> Refusal {
    Refusal::new(code, message, Some("GET /v1/openapi.json describes all routes"))
}

pub(crate) fn invalid(message: impl Display) -> Refusal {
    misuse(ErrorCode::Invalid, message)
}

pub(crate) fn internal(message: impl Display) -> Refusal {
    Refusal::new(ErrorCode::Internal, message, None)
}
