//! The parsers of SQS and SNS, exposed for fuzzing through [`crate::fuzzing`].

use super::Service;
use super::input::Value;
use super::names::{Receipt, TokenCodec};
use super::signature::Signature;
use crate::exchange::Request;
use bytes::Bytes;
use client::Handle;
use engine::ids::ClusterId;

/// The parameters of a Query call of SQS.
pub fn parse_form(bytes: &[u8]) -> Result<serde_json::Value, String> {
    super::form::parse(Service::Sqs, &[bytes]).map(to_json_value).map_err(|error| error.message)
}

/// The parameters of a call of SNS.
pub fn parse_sns_form(bytes: &[u8]) -> Result<serde_json::Value, String> {
    super::form::parse(Service::Sns, &[bytes]).map(to_json_value).map_err(|error| error.message)
}

/// The parameters of a JSON call.
pub fn json(bytes: &[u8]) -> Result<serde_json::Value, String> {
    Value::from_json(bytes).map(to_json_value).map_err(|error| error.message)
}

fn to_json_value(value: Value<'_>) -> serde_json::Value {
    match value {
        Value::Null => serde_json::Value::Null,
        Value::Text(text) => text.into(),
        Value::List(items) => items.into_iter().map(to_json_value).collect(),
        // Of members with the same name, the first one wins.
        Value::Map(members) => {
            members.into_iter().rev().map(|(name, value)| (name, to_json_value(value))).collect()
        }
    }
}

/// Whether a request has a valid signature of this secret key, at a time in seconds since 1970.
#[must_use]
pub fn is_signed_by(request: &hyper::Request<Bytes>, secret: [u8; 32], now_seconds: u64) -> bool {
    let request = &Request::unconnected(request);
    let signature = Signature::from_request(request);
    signature.signer(request, [secret.into()]).is_some()
        && signature.check_time(now_seconds).is_ok()
}

/// Encodes a receipt handle for this queue.
#[must_use]
pub fn encode_receipt_handle(queue: &str, handle: Handle, received_millis: Option<u64>) -> String {
    TokenCodec::new(ClusterId::default(), queue).encode_receipt(Receipt { handle, received_millis })
}

/// Decodes a receipt handle of this queue into the lease handle and the time of the receive.
pub fn decode_receipt(queue: &str, text: &str) -> Result<(Handle, Option<u64>), String> {
    let receipt = TokenCodec::new(ClusterId::default(), queue)
        .decode_receipt(text)
        .map_err(|error| error.message)?;
    Ok((receipt.handle, receipt.received_millis))
}
