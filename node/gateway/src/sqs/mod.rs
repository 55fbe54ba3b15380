//! The API of Amazon SQS, in its JSON and Query protocols. See docs/guide/sqs.md.
//!
//! Only translates requests: all state is in the engine, and every queue can be used through SQS. Owns the list of
//! actions. Next: `input` and `output` for the protocols, `call` for how cached settings stay safe, `send`, `receive`
//! and `settle` for the path of a message.

mod attributes;
mod call;
mod content;
mod error;
mod form;
pub(crate) mod fuzzing;
mod identity;
mod input;
mod invocation;
mod moves;
mod names;
mod output;
mod permissions;
mod queues;
mod receive;
mod send;
mod settle;
mod signature;

use crate::exchange::{Rejection, Request, Response, header, is_signed};
use crate::gateway::Gateway;
use call::Call;
use engine::wire::access::ACCESS_KEY_PREFIX;
use error::{Error, Kind, Result};
use hyper::Method;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use input::Value;
use output::{Output, Protocol};
use signature::Signature;
use tokio::time::Instant;

const TARGET_HEADER: &str = "x-amz-target";

/// Whether a request is for SQS. The path does not matter, except that an unsigned form on a path of plain HTTP is
/// the body of a message.
pub(crate) fn is_sqs_request(request: &Request) -> bool {
    let names_action =
        |form: &[u8]| form.split(|byte| *byte == b'&').any(|pair| pair.starts_with(b"Action="));
    protocol_of(request) == Protocol::Json
        || is_signed(request)
        || !crate::rest::is_own_path(request.uri().path())
            && query_and_body(request).into_iter().any(names_action)
}

/// The user whom a request's access key names.
pub(crate) fn signing_user_name(request: &Request) -> Option<String> {
    Signature::from_request(request).access_key().strip_prefix(ACCESS_KEY_PREFIX).map(str::to_owned)
}

/// Answers an SQS request. If `admitted` is an error, responds with it in the format of the request's protocol.
pub(crate) async fn answer(
    gateway: &Gateway,
    request: &Request,
    admitted: Result<(), Rejection>,
) -> Response {
    let protocol = protocol_of(request);
    let id = names::uuid_of(gateway.environment.random()).to_string();
    let served = match admitted {
        Ok(()) => serve(gateway, request, protocol, &id).await,
        Err(rejection) => Err(rejection.into()),
    };
    let mut response = served.unwrap_or_else(|error| output::failure(protocol, &error, &id));
    let id = HeaderValue::try_from(id).expect("a UUID is ASCII");
    response.headers_mut().insert("x-amzn-requestid", id);
    response
}

fn protocol_of(request: &Request) -> Protocol {
    let kind = header(request, CONTENT_TYPE).unwrap_or_default();
    let json = b"application/x-amz-json";
    let is_json = kind.as_bytes().get(..json.len()).is_some_and(|it| it.eq_ignore_ascii_case(json))
        || request.headers().contains_key(TARGET_HEADER) && !kind.contains("form-urlencoded");
    match is_json {
        true => Protocol::Json,
        false if prefers_json(request) => Protocol::QueryWithJson,
        false => Protocol::Query,
    }
}

/// Whether `Accept` names JSON, and with more weight than XML (RFC 9110 §12.5.1).
fn prefers_json(request: &Request) -> bool {
    let weight = |wanted: &str| {
        let mut ranges =
            header(request, ACCEPT)?.split(',').map(|range| range.split(';').map(str::trim));
        let mut parts = ranges
            .find_map(|mut parts| parts.next()?.eq_ignore_ascii_case(wanted).then_some(parts))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    let [json, xml @ ..] =
        ["application/json", "text/xml", "application/xml"].map(|it| weight(it).unwrap_or(0.0f32));
    xml.into_iter().all(|xml| json > xml)
}

fn query_and_body(request: &Request) -> [&[u8]; 2] {
    [request.uri().query().unwrap_or_default().as_bytes(), request.body()]
}

async fn serve(
    gateway: &Gateway,
    request: &Request,
    protocol: Protocol,
    id: &str,
) -> Result<Response> {
    if !matches!(*request.method(), Method::GET | Method::POST) {
        return Err(Error::unsupported("Send actions with POST or GET."));
    }
    let (began, signature) = (Instant::now(), Signature::from_request(request));
    let caller = signature.authenticate(gateway, request).await?;
    let input = match protocol {
        Protocol::Json => Value::from_json(request.body())?,
        Protocol::Query | Protocol::QueryWithJson => form::parse(&query_and_body(request))?,
    };
    let action = match protocol {
        Protocol::Json => header(request, TARGET_HEADER).unwrap_or_default(),
        Protocol::Query | Protocol::QueryWithJson => input.text("Action")?.ok_or_else(|| {
            Kind::MissingAction.with_message("The request must contain the parameter Action.")
        })?,
    };
    let action = action.strip_prefix("AmazonSQS.").unwrap_or(action);
    gateway.await_level_agreement().await;
    let (caller, input, cluster) = (&*caller, &input, gateway.identity.cluster);
    let call =
        Call { gateway, request, caller, cluster, signature, protocol, action, input, began };
    Ok(perform(&call).await?.finish(id))
}

async fn perform<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    match call.action {
        identity::ACTION => Ok(identity::get_caller_identity(call)),
        other if call.signature.is_for_sts() => Err(Error::unknown_action(other)),
        "SendMessage" | "SendMessageBatch" => call.run_with_cached_settings(send::send).await,
        "ReceiveMessage" => call.run_with_cached_settings(receive::receive).await,
        "DeleteMessage"
        | "DeleteMessageBatch"
        | "ChangeMessageVisibility"
        | "ChangeMessageVisibilityBatch" => call.run_with_cached_settings(settle::settle).await,
        "CreateQueue" => queues::create(call).await,
        "GetQueueUrl" => queues::url(call).await,
        "ListQueues" => queues::list(call).await,
        "ListDeadLetterSourceQueues" => queues::list_sources(call).await,
        "DeleteQueue" => queues::delete(call).await,
        "PurgeQueue" => queues::purge(call).await,
        "GetQueueAttributes" => queues::attributes(call).await,
        "SetQueueAttributes" => queues::update(call, attributes::set).await,
        "TagQueue" => queues::update(call, queues::tag_queue).await,
        "UntagQueue" => queues::update(call, queues::untag).await,
        "ListQueueTags" => queues::tags(call).await,
        "AddPermission" => queues::update(call, permissions::add).await,
        "RemovePermission" => queues::update(call, permissions::remove).await,
        "StartMessageMoveTask" => moves::start(call).await,
        "ListMessageMoveTasks" => moves::list(call).await,
        "CancelMessageMoveTask" => moves::cancel(call).await,
        unknown => Err(Error::unknown_action(unknown)),
    }
}
