//! Responses, and the status code of each failure. Only 504 leaves open whether a call has taken effect.

use crate::exchange::{Rejection, Response, respond};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::admin::AskError;
use client::{CallError, OperateError, QueueError, Refusal, Rejected};
use engine::ids::Position;
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, HeaderValue};
use queues::{Invalid, Message, is_copy};
use serde_json::{Value, json};

pub(super) type Answer = Result<Response, Rejection>;

pub(super) fn with_status(status: StatusCode, value: &Value) -> Response {
    let mut response = respond(status, "application/json", format!("{value}\n"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn ok(value: &Value) -> Answer {
    Ok(with_status(StatusCode::OK, value))
}

/// Adds the field `warnings`, if there are any.
pub(super) fn with_warnings(mut value: Value, warnings: Vec<String>) -> Value {
    if !warnings.is_empty() {
        value["warnings"] = warnings.into();
    }
    value
}

pub(super) fn bad_request(reason: impl Into<String>) -> Rejection {
    Rejection::new(StatusCode::BAD_REQUEST, reason)
}

/// Formats a message as JSON, with at most `body_max` bytes of its body. A body that is not UTF-8 goes in the field
/// `body_base64`. `queue` is where it was found; `None` if a topic retains it.
pub(super) fn message(
    queue: Option<&str>,
    message: &Message,
    position: Position,
    stored_at_millis: u64,
    body_max: usize,
) -> Value {
    let mut value = json!({
        "id": message.id.to_string(),
        "queue": message.to,
        "from": message.from,
        "headers": message.headers,
        "position": position.to_string(),
        "stored_at_millis": stored_at_millis,
        "body_bytes": message.body.len(),
    });
    if let Some(subject) = message.subject() {
        value["subject"] = subject.into();
    }
    if let Some(tenant) = message.tenant() {
        value["tenant"] = tenant.into();
    }
    if is_copy(position) {
        (value["topic"], value["queue"]) = (message.to.as_str().into(), queue.into());
    }
    let shown = &message.body[..message.body.len().min(body_max)];
    if str::from_utf8(&message.body).is_ok() {
        value["body"] = shown.utf8_chunks().next().map_or("", |chunk| chunk.valid()).into();
    } else {
        value["body_base64"] = STANDARD.encode(shown).into();
    }
    value
}

impl From<CallError> for Rejection {
    fn from(error: CallError) -> Self {
        let status = match &error {
            CallError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
            CallError::Rejected(rejected) => match rejected {
                Rejected::Invalid(Invalid::Body { .. }) | Rejected::TooLarge { .. } => {
                    StatusCode::PAYLOAD_TOO_LARGE
                }
                Rejected::Invalid(_) => StatusCode::BAD_REQUEST,
                Rejected::Denied { .. } => StatusCode::FORBIDDEN,
                Rejected::NoSpace(_) => StatusCode::INSUFFICIENT_STORAGE,
                Rejected::Deadline { .. } | Rejected::Closed => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            },
        };
        Self::with_kind(status, error.kind(), format!("{error}; {}", error.remedy()))
    }
}

impl From<OperateError> for Rejection {
    fn from(error: OperateError) -> Self {
        let status = match error {
            OperateError::Call(error) => return error.into(),
            OperateError::Refused(AskError::Denied(_)) => StatusCode::FORBIDDEN,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::with_kind(status, error.kind(), error.to_string())
    }
}

impl From<QueueError> for Rejection {
    fn from(error: QueueError) -> Self {
        let status = match error {
            QueueError::Call(error) => return error.into(),
            QueueError::Refused { refusal, .. }
            | QueueError::TopicRefused { refusal, .. }
            | QueueError::Aborted(refusal) => match refusal {
                Refusal::NoQueue
                | Refusal::NoRedrive
                | Refusal::NoTopic
                | Refusal::NoSchedule
                | Refusal::NoJob
                | Refusal::NoSubscription => StatusCode::NOT_FOUND,
                Refusal::TooMuchWork { .. } => StatusCode::PAYLOAD_TOO_LARGE,
                Refusal::Busy | Refusal::NeedsChoice => StatusCode::SERVICE_UNAVAILABLE,
                Refusal::NoRoom => StatusCode::INSUFFICIENT_STORAGE,
                Refusal::Reserved
                | Refusal::ExpiresBeforeDue
                | Refusal::SeekToFuture
                | Refusal::InvalidTenant
                | Refusal::DateTooFar => StatusCode::BAD_REQUEST,
                _ => StatusCode::CONFLICT,
            },
            QueueError::Full(_) => StatusCode::INSUFFICIENT_STORAGE,
            QueueError::TooOld => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::with_kind(status, error.kind(), error.to_string())
    }
}
