//! The requests of `embed::map::protocol`, as JSON. That crate would add a second engine to this program's build.

use super::json::{decode, encode};
use crate::cli::Failure;
use bytes::Bytes;
use client::{CallError, Client, ErrorKind, MachineName, ReadFrom, Unknown};
use serde_json::Value;
use std::time::Duration;

const MACHINE: &str = "posthaste.map";
/// What precedes each kind of request; see `embed::codec`.
const QUERY: &[u8] = &[0];
const WATCH: &[u8] = &[1, 0, 0, 0, 0, 0, 0, 0, 0];
const COMMAND_OF_VERSION_2: &[u8] = &[2];
const WATCH_SPAN: Duration = Duration::from_secs(30);

pub(super) struct RemoteMap<'a>(&'a Client);

impl<'a> RemoteMap<'a> {
    pub(super) fn new(client: &'a Client) -> Result<Self, Failure> {
        match client.custom_machine().unwrap_or(&MachineName::Queues) {
            MachineName::Named(name) if name == MACHINE => Ok(Self(client)),
            other => Err(Failure::Refused(
                ErrorKind::Unsupported,
                format!("this cluster replicates {other}, and no map; check --nodes"),
            )),
        }
    }

    /// Returns the contents of the reply, which has to be this `variant`.
    pub(super) async fn query(&self, query: &Value, variant: &str) -> Result<Value, Failure> {
        let reply = self.0.typed_query(request(QUERY, query)?, ReadFrom::Leader).await?;
        contents(&reply.unwrap_or_default(), variant)
    }

    pub(super) async fn command(&self, command: &Value, variant: &str) -> Result<Value, Failure> {
        contents(&self.0.typed_command(request(COMMAND_OF_VERSION_2, command)?).await?, variant)
    }

    /// Waits a while until a query for changes finds some.
    pub(super) async fn wait(&self, query: &Value) -> Result<bool, Failure> {
        Ok(self.0.typed_watch(request(WATCH, query)?, WATCH_SPAN).await?)
    }
}

fn request(tag: &[u8], request: &Value) -> Result<Bytes, Failure> {
    encode(tag, request)
        .map(Bytes::from)
        .map_err(|error| Failure::Usage(format!("invalid key: {error}")))
}

fn contents(reply: &[u8], variant: &str) -> Result<Value, Failure> {
    let mut reply = decode(reply)
        .map_err(|error| CallError::from(Unknown::Reply { reason: error.to_string() }))?;
    if let Some(contents) = reply.pointer_mut(&format!("/Done/{variant}")) {
        return Ok(contents.take());
    }
    let (by_node, by_map) = (&reply["Refused"], &reply["Done"]["Refused"]);
    let undecodable = by_node["Undecodable"].as_str();
    let is_too_old = by_map == "NotUpgraded"
        || by_node.get("Version").is_some()
        || undecodable.is_some_and(|it| it.starts_with(&format!("unknown variant `{variant}`")));
    let (kind, text) = if is_too_old {
        (
            ErrorKind::Unsupported,
            "this needs a newer version of the map; upgrade all members".to_owned(),
        )
    } else if let Some(why) = undecodable {
        (
            ErrorKind::InvalidArgument,
            format!(
                "the map has keys of another type: {why}; give a key as `posthaste map list` prints it, with --json-key, and no prefix"
            ),
        )
    } else if let Some(revision) = by_map.pointer("/Compacted/compacted") {
        (
            ErrorKind::FailedPrecondition,
            format!(
                "the changes up to revision {revision} are no longer kept; watch without --after"
            ),
        )
    } else if let Some(revision) = by_map.pointer("/FutureRevision/current") {
        (
            ErrorKind::FailedPrecondition,
            format!("the map is only at revision {revision}; watch without --after"),
        )
    } else {
        (ErrorKind::InvalidReply, format!("unexpected reply: {:.200}", reply.to_string()))
    };
    Err(Failure::Refused(kind, text))
}
