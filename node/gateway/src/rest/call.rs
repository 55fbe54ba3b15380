//! What a handler gets.

use super::answer::bad_request;
use super::parameters::Parameters;
use crate::caller::Caller;
use crate::exchange::Rejection;
use client::{Queue, ReadFrom, Reader};
use engine::ids::MessageId;
use serde::de::DeserializeOwned;

/// An authenticated request for a known route.
pub(super) struct Call<'a> {
    pub(super) caller: &'a Caller,
    /// The path's `{queue}`.
    pub(super) queue: Queue,
    /// The path's `{id}`.
    pub(super) id: &'a str,
    pub(super) parameters: Parameters<'a>,
    pub(super) body: &'a [u8],
}

impl Call<'_> {
    /// The body as JSON, whatever its content type: `curl -d` calls everything a form. No body counts as `{}`.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, Rejection> {
        let body = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(self.body);
        serde_json::from_slice(if body.is_empty() { b"{}" } else { body }).map_err(|error| {
            bad_request(format!("the body is not the JSON that /openapi.json describes: {error}"))
        })
    }

    /// Refuses a body, whose options would otherwise be ignored silently.
    pub(super) fn check_no_body(&self) -> Result<(), Rejection> {
        match self.body.trim_ascii() {
            b"" | b"{}" => Ok(()),
            _ => Err(bad_request("this route takes no body; put options into the query string")),
        }
    }

    /// A reader as fresh as the parameter `stale` asks for.
    pub(super) fn reader(&self) -> Result<Reader, Rejection> {
        let from = if self.parameters.flag("stale")? { ReadFrom::Stale } else { ReadFrom::Leader };
        Ok(self.caller.client.reader(from))
    }
}

pub(super) fn message_id(text: &str) -> Result<MessageId, Rejection> {
    let id = uuid::Uuid::try_parse(text).map_err(|_| {
        bad_request(format!(
            "`{text}` is not a message id, which is a UUID; a `key` may be any text"
        ))
    })?;
    Ok(MessageId(id.into_bytes()))
}
