//! Finds out which service of Amazon a request is for, authenticates it, and hands it to `sqs` or `sns`. Next: `aws` for
//! what they share.

use crate::audit::{AuditLine, is_administrative_action};
use crate::aws::call::Call;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::input::Value;
use crate::aws::names::UuidText;
use crate::aws::output::{self, Output, Protocol};
use crate::aws::signature::Signature;
use crate::aws::{Service, form, identity, names};
use crate::exchange::{Rejection, Request, Response, header, is_signed};
use crate::gateway::Gateway;
use crate::{rest, sns, sqs};
use engine::wire::access::ACCESS_KEY_PREFIX;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::time::Instant;

static TARGET_HEADER: HeaderName = HeaderName::from_static("x-amz-target");
static REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Whether a request is for one of the services. The path does not matter, except that an unsigned form on a path of
/// plain HTTP is the body of a message.
pub(crate) fn is_aws_request(request: &Request) -> bool {
    protocol_of(request) == Protocol::Json
        || is_signed(request)
        || !rest::is_own_path(request.uri().path())
            && form_pairs(request).any(|pair| pair.starts_with(b"Action="))
}

/// The user whom a request's access key names.
pub(crate) fn signing_user_name(request: &Request) -> Option<String> {
    Signature::from_request(request).access_key().strip_prefix(ACCESS_KEY_PREFIX).map(str::to_owned)
}

/// Answers a request. If `admitted` is an error, responds with it in the format of the request's protocol.
pub(crate) async fn answer(
    gateway: &Gateway,
    request: &Request,
    admitted: Result<(), Rejection>,
) -> Response {
    let signature = Signature::from_request(request);
    let (service, protocol) = service_and_protocol(request, &signature);
    let id = UuidText::of(names::uuid_of(gateway.environment.random()));
    let id = id.as_str();
    let served = match admitted {
        Ok(()) => serve(gateway, request, signature, service, protocol, id).await,
        Err(rejection) => Err(rejection.into()),
    };
    let mut response =
        served.unwrap_or_else(|error| output::failure(service, protocol, &error, id));
    let id = HeaderValue::try_from(id).expect("a UUID is ASCII");
    response.headers_mut().insert(&REQUEST_ID_HEADER, id);
    response
}

/// SQS and SNS both have `AddPermission`, so the version tells them apart. Only an `UnsubscribeURL` has none.
fn service_and_protocol(request: &Request, signature: &Signature<'_>) -> (Service, Protocol) {
    let is_of_sns = |pair: &[u8]| matches!(pair, b"Version=2010-03-31" | b"Action=Unsubscribe");
    match (signature.service(), protocol_of(request)) {
        (Service::Sns, _) => (Service::Sns, Protocol::Query),
        (Service::Sqs, Protocol::Query | Protocol::QueryWithJson)
            if form_pairs(request).any(is_of_sns) =>
        {
            (Service::Sns, Protocol::Query)
        }
        both => both,
    }
}

fn protocol_of(request: &Request) -> Protocol {
    let kind = header(request, CONTENT_TYPE).unwrap_or_default();
    let json = b"application/x-amz-json";
    let is_json = kind.as_bytes().get(..json.len()).is_some_and(|it| it.eq_ignore_ascii_case(json))
        || request.headers().contains_key(&TARGET_HEADER) && !kind.contains("form-urlencoded");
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

fn form_pairs(request: &Request) -> impl Iterator<Item = &[u8]> {
    query_and_body(request).into_iter().flat_map(|form| form.split(|byte| *byte == b'&'))
}

async fn serve(
    gateway: &Gateway,
    request: &Request,
    signature: Signature<'_>,
    service: Service,
    protocol: Protocol,
    id: &str,
) -> Result<Response> {
    if !matches!(*request.method(), Method::GET | Method::POST) {
        return Err(Error::unsupported("Send actions with POST or GET."));
    }
    let began = Instant::now();
    let caller = signature.authenticate(gateway, request).await?;
    let input = match protocol {
        Protocol::Json => Value::from_json(request.body())?,
        Protocol::Query | Protocol::QueryWithJson => {
            form::parse(service, &query_and_body(request))?
        }
    };
    let action = match protocol {
        Protocol::Json => header(request, &TARGET_HEADER).unwrap_or_default(),
        Protocol::Query | Protocol::QueryWithJson => input.text("Action")?.ok_or_else(|| {
            Kind::MissingAction.with_message("The request must contain the parameter Action.")
        })?,
    };
    let action = action.strip_prefix("AmazonSQS.").unwrap_or(action);
    gateway.await_definitions().await;
    let (caller, input, cluster) = (&*caller, &input, gateway.identity.cluster);
    let call = Call {
        gateway,
        request,
        caller,
        cluster,
        signature,
        service,
        protocol,
        action,
        input,
        began,
    };
    let audit = is_administrative_action(action).then(|| begin_audit_line(&call)).flatten();
    let output = perform(&call).await;
    if let Some(line) = audit {
        line.end(output.as_ref().map_or_else(|error| error.kind.status(), |_| StatusCode::OK));
    }
    Ok(output?.finish(id))
}

fn begin_audit_line(call: &Call<'_>) -> Option<Box<AuditLine>> {
    let names = [
        "QueueUrl",
        "QueueName",
        "SourceArn",
        "TaskHandle",
        "TopicArn",
        "SubscriptionArn",
        "ResourceArn",
        "Name",
    ];
    // All of them, so that a parameter which the action ignores cannot hide the real one.
    let subjects = names
        .into_iter()
        .filter_map(|name| Some(format!(" {name}={:.600}", call.input.text(name).ok()??)));
    let (action, path, subjects) =
        (call.action, call.request.uri().path(), String::from_iter(subjects));
    AuditLine::begin(
        call.gateway,
        call.caller,
        call.request,
        format_args!("{action:.100} {path}{subjects}"),
    )
}

async fn perform<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    match (call.service, call.action) {
        (_, identity::ACTION) => Ok(identity::get_caller_identity(call)),
        (Service::Sts, other) => Err(Error::unknown_action(other)),
        (Service::Sqs, _) => sqs::perform(call).await,
        // Boxed, so that it adds nothing to the memory of a long poll.
        (Service::Sns, _) => Box::pin(sns::perform(call)).await,
    }
}
