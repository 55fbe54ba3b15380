//! The request as the handler of a route sees it.

use super::answer::bad_request;
use super::headers;
use super::parameters::Parameters;
use crate::caller::Caller;
use crate::exchange::{Rejection, Request};
use crate::gateway::Gateway;
use client::{Queue, ReadFrom, Reader, Topic};
use engine::ids::MessageId;
use hyper::StatusCode;
use percent_encoding::percent_decode_str;

/// An authenticated request for a known route.
pub(super) struct Call<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) request: &'a Request,
    pub(super) caller: &'a Caller,
    /// The queue named by the second segment of the request's path; see also [`topic`](Self::topic).
    pub(super) queue: Queue,
    /// The `{id}` or `{name}` segment of the request's path.
    pub(super) id: &'a str,
    pub(super) parameters: Parameters<'a>,
    pub(super) body: &'a [u8],
}

impl Call<'_> {
    /// The topic named by the second segment of the request's path.
    pub(super) fn topic(&self) -> Topic {
        self.caller.client.topic(self.queue.name())
    }

    /// Parses the body, whatever its content type: `curl -d` labels every body as a form.
    pub(super) fn parse<T>(
        &self,
        parse: impl FnOnce(&[u8]) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        parse(self.body).map_err(|rejection| match headers::content_encoding(self.request) {
            // An unsupported content coding gets status 415 (RFC 9110 §15.5.16).
            Some(coding) => {
                let reason = format!(
                    "this route cannot read a body in the encoding `{coding}`; send plain JSON"
                );
                Rejection::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason)
            }
            None => rejection,
        })
    }

    /// A reader that allows stale reads only if the parameter `stale` is set.
    pub(super) fn reader(&self) -> Result<Reader, Rejection> {
        Ok(match self.parameters.flag("stale")? {
            // Use the account's client: the request's own client cancels every call while there is no leader.
            true => self.caller.main_client().reader(ReadFrom::Stale),
            false => self.caller.client.reader(ReadFrom::Leader),
        })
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

/// The name in a segment of a path.
pub(super) fn decode_name(segment: &str) -> Result<String, Rejection> {
    // Clients normalise `.` and `..` in a path however they are escaped, so these names are written `=.` and `=..`.
    let segment = if matches!(segment, "=." | "=..") { &segment[1..] } else { segment };
    let name = percent_decode_str(segment).decode_utf8();
    Ok(name.map_err(|_| bad_request(format!("the name `{segment}` is not UTF-8")))?.into())
}
