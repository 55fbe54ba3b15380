//! The REST API's parsers, exposed for fuzzing through [`crate::fuzzing`].

use super::Parameters;
use crate::exchange::Request;
use bytes::Bytes;
use client::{Handle, NewMessage, QueueSettings};
use serde_json::{Value, json};

/// The values of each of the `known` parameters.
pub fn parse_parameters(
    request: &hyper::Request<Bytes>,
    known: &[&'static str],
) -> Result<Vec<Vec<String>>, String> {
    let request = &Request::unconnected(request);
    let parameters = Parameters::of(request, known).map_err(|it| it.reason)?;
    Ok(known.iter().map(|name| parameters.all(name).map(str::to_owned).collect()).collect())
}

/// Parses the handles of an ack, nack or extend request.
pub fn parse_handles(request: &hyper::Request<Bytes>) -> Result<Vec<Handle>, String> {
    let request = &Request::unconnected(request);
    let parameters = Parameters::of(request, &["handle"]).map_err(|it| it.reason)?;
    super::deliveries::parse_delivery_handles(&parameters, request.body()).map_err(|it| it.reason)
}

/// Parses the body of a batch send into its messages.
pub fn parse_batch_body(body: &[u8]) -> Result<Vec<NewMessage>, String> {
    let messages = super::send::parse_batch(body).map_err(|it| it.reason)?;
    Ok(messages.into_iter().map(|(message, _)| message).collect())
}

/// All settings of a queue that is created with this body.
pub fn settings(body: &[u8]) -> Result<Value, String> {
    let mut settings = QueueSettings::default();
    super::settings::apply(body, &mut settings).map_err(|it| it.reason)?;
    Ok(super::settings::with_settings(json!({}), &settings))
}
