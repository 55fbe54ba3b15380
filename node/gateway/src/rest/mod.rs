//! Plain HTTP and JSON, for curl and for languages without an SDK.
//!
//! Owns the routes, which `openapi.json` describes. Every call goes through its caller's client, so the cluster checks
//! the rights. No GET changes anything. Next: `parameters` for requests, `answer` for responses and status codes.

mod answer;
mod body;
mod browse;
mod call;
mod deliveries;
mod details;
mod dropped;
pub(crate) mod fuzzing;
mod headers;
mod jobs;
mod json;
mod parameters;
mod queues;
mod receivers;
mod schedules;
mod search;
mod send;
mod settings;
mod subscriptions;
mod tenants;
mod topics;
mod transactions;
mod users;

pub(crate) use parameters::Parameters;

use crate::audit::{AuditLine, is_administrative_route};
use crate::aws::names::AWS_ACCOUNT_ID;
use crate::exchange::{Rejection, Request, Response, respond};
use crate::gateway::Gateway;
use crate::proxy;
use answer::Answer;
use body::Body;
use call::{Call, decode_name};
use hyper::header::ALLOW;
use hyper::{Method, StatusCode};
use std::collections::BTreeSet;
use std::pin::Pin;

const OPENAPI_PATH: &str = "/openapi.json";
const OPENAPI: &str = include_str!("openapi.json");

type Handler = for<'a> fn(Call<'a>) -> Pin<Box<dyn Future<Output = Answer> + 'a>>;

/// Method, path, query parameters, body, and handler.
type Route = (&'static str, &'static str, &'static [&'static str], Body, Handler);

#[rustfmt::skip] // A table: a route a line.
const ROUTES: &[Route] = &[
    ("POST", "/queues/{queue}/messages", &["id", "from", "header", "delay", "at", "group", "key", "key_window", "priority", "ttl", "track", "tenant"], Body::Message, |it| Box::pin(send::send_one(it))),
    ("POST", "/queues/{queue}/batch", &[], Body::Batch, |it| Box::pin(send::batch(it))),
    ("POST", "/queues/{queue}/receive", &["max", "wait", "lease", "take", "details", "worker"], Body::None, |it| Box::pin(deliveries::receive(it))),
    ("POST", "/queues/{queue}/ack", &["handle"], Body::Handles, |it| Box::pin(deliveries::ack(it))),
    ("POST", "/queues/{queue}/nack", &["handle", "delay", "snooze", "hold_tenant", "reason"], Body::Handles, |it| Box::pin(deliveries::nack(it))),
    ("POST", "/queues/{queue}/reject", &["handle", "reason"], Body::Handles, |it| Box::pin(deliveries::reject(it))),
    ("POST", "/queues/{queue}/extend", &["handle", "lease", "progress"], Body::Handles, |it| Box::pin(deliveries::extend(it))),
    ("POST", "/queues/{queue}/complete", &["handle"], Body::Message, |it| Box::pin(deliveries::complete(it))),
    ("GET", "/queues/{queue}/jobs", &["state", "after", "max", "body_max"], Body::None, |it| Box::pin(jobs::list(it))),
    ("GET", "/queues/{queue}/jobs/{id}", &["by", "task", "wait", "body_max"], Body::None, |it| Box::pin(jobs::get(it))),
    ("POST", "/queues/{queue}/jobs/{id}/cancel", &["by", "task"], Body::None, |it| Box::pin(jobs::cancel(it))),
    ("GET", "/queues/{queue}/messages", &["after", "max", "body_max", "stale"], Body::None, |it| Box::pin(browse::page(it))),
    ("GET", "/queues/{queue}/search", &["text", "after", "max", "body_max", "stale"], Body::None, |it| Box::pin(search::search(it))),
    ("GET", "/queues/{queue}/receivers", &[], Body::None, |it| Box::pin(receivers::list(it))),
    ("GET", "/queues/{queue}/messages/{id}", &["body_max"], Body::None, |it| Box::pin(browse::get(it))),
    ("DELETE", "/queues/{queue}/messages/{id}", &["position"], Body::None, |it| Box::pin(browse::delete(it))),
    ("POST", "/queues/{queue}/messages/{id}/redrive", &["to", "position"], Body::None, |it| Box::pin(browse::redrive(it))),
    ("GET", "/queues", &["after", "max", "stale"], Body::None, |it| Box::pin(queues::list(it))),
    ("PUT", "/queues/{queue}", &[], Body::Settings, |it| Box::pin(queues::create(it))),
    ("GET", "/queues/{queue}", &[], Body::None, |it| Box::pin(queues::describe(it))),
    ("PATCH", "/queues/{queue}", &[], Body::Settings, |it| Box::pin(queues::change(it))),
    ("DELETE", "/queues/{queue}", &[], Body::None, |it| Box::pin(queues::delete(it))),
    ("POST", "/queues/{queue}/purge", &[], Body::None, |it| Box::pin(queues::purge(it))),
    ("POST", "/queues/{queue}/redrives", &["to", "per_second"], Body::None, |it| Box::pin(queues::redrive(it))),
    ("DELETE", "/queues/{queue}/redrives/{id}", &[], Body::None, |it| Box::pin(queues::cancel_redrive(it))),
    ("GET", "/queues/{queue}/tenants", &["after", "max"], Body::None, |it| Box::pin(tenants::list(it))),
    ("GET", "/queues/{queue}/tenants/{name}", &[], Body::None, |it| Box::pin(tenants::describe(it))),
    ("PATCH", "/queues/{queue}/tenants/{name}", &[], Body::Settings, |it| Box::pin(tenants::change(it))),
    ("DELETE", "/queues/{queue}/tenants/{name}", &[], Body::None, |it| Box::pin(tenants::reset(it))),
    ("POST", "/queues/{queue}/wake", &["tenant"], Body::None, |it| Box::pin(tenants::wake(it))),
    ("GET", "/dropped", &[], Body::None, |it| Box::pin(dropped::status(it))),
    ("GET", "/queues/{queue}/dropped", &["cause", "id", "since", "until", "place", "after", "max", "body_max"], Body::None, |it| Box::pin(dropped::list(it))),
    ("POST", "/queues/{queue}/dropped/restore", &["cause", "id", "since", "until", "place", "after", "wait"], Body::None, |it| Box::pin(dropped::restore(it))),
    ("POST", "/queues/{queue}/dropped/discard", &["cause", "id", "since", "until", "place", "after"], Body::None, |it| Box::pin(dropped::discard(it))),
    ("GET", "/schedules", &["after"], Body::None, |it| Box::pin(schedules::list(it))),
    ("GET", "/queues/{queue}/schedules", &["after"], Body::None, |it| Box::pin(schedules::list_of_queue(it))),
    ("PUT", "/queues/{queue}/schedules/{name}", &[], Body::Settings, |it| Box::pin(schedules::set(it))),
    ("GET", "/queues/{queue}/schedules/{name}", &[], Body::None, |it| Box::pin(schedules::describe(it))),
    ("DELETE", "/queues/{queue}/schedules/{name}", &[], Body::None, |it| Box::pin(schedules::delete(it))),
    ("POST", "/queues/{queue}/schedules/{name}/pause", &[], Body::None, |it| Box::pin(schedules::pause(it))),
    ("POST", "/queues/{queue}/schedules/{name}/resume", &[], Body::None, |it| Box::pin(schedules::resume(it))),
    ("POST", "/topics/{topic}/messages", &["id", "from", "header", "delay", "at", "group", "key", "key_window", "priority", "ttl", "tenant", "subject"], Body::Message, |it| Box::pin(send::publish_one(it))),
    ("POST", "/topics/{topic}/batch", &[], Body::Batch, |it| Box::pin(send::publish_batch(it))),
    ("GET", "/topics/{topic}/messages", &["after", "max", "body_max"], Body::None, |it| Box::pin(browse::retained(it))),
    ("GET", "/topics", &["after", "max"], Body::None, |it| Box::pin(topics::list(it))),
    ("PUT", "/topics/{topic}", &[], Body::Settings, |it| Box::pin(topics::create(it))),
    ("GET", "/topics/{topic}", &[], Body::None, |it| Box::pin(topics::describe(it))),
    ("PATCH", "/topics/{topic}", &[], Body::Settings, |it| Box::pin(topics::change(it))),
    ("DELETE", "/topics/{topic}", &[], Body::None, |it| Box::pin(topics::delete(it))),
    ("GET", "/topics/{topic}/subscriptions", &["after", "max"], Body::None, |it| Box::pin(subscriptions::list(it))),
    ("POST", "/topics/{topic}/subscriptions", &["from"], Body::Subscription, |it| Box::pin(subscriptions::create(it))),
    ("GET", "/topics/{topic}/subscriptions/{id}", &[], Body::None, |it| Box::pin(subscriptions::describe(it))),
    ("PUT", "/topics/{topic}/subscriptions/{id}", &[], Body::Subscription, |it| Box::pin(subscriptions::replace(it))),
    ("DELETE", "/topics/{topic}/subscriptions/{id}", &[], Body::None, |it| Box::pin(subscriptions::delete(it))),
    ("POST", "/topics/{topic}/subscriptions/{id}/seek", &["from", "purge"], Body::None, |it| Box::pin(subscriptions::seek(it))),
    ("POST", "/transactions", &[], Body::Transaction, |it| Box::pin(transactions::commit(it))),
    ("GET", "/users", &["after", "max"], Body::None, |it| Box::pin(users::list(it))),
];

/// The body size limit for a request whose headers do not identify it as SQS. The limit is lower than for SQS only
/// on the paths of this API: on other paths the body may be an unsigned SQS form.
pub(crate) fn body_bytes_max(method: &Method, path: &str) -> usize {
    match ROUTES.iter().find(|route| route.0 == method.as_str() && matches_template(route.1, path))
    {
        Some((.., body, _)) => body.bytes_max(),
        None if is_own_path(path) => Body::None.bytes_max(),
        None => Body::Message.bytes_max(),
    }
}

/// Whether a path is one of this API, whatever its body looks like.
pub(crate) fn is_own_path(path: &str) -> bool {
    path.starts_with("/queues/") || path.starts_with("/topics/") || path == "/transactions"
}

/// Answers any request, if only with an error that points to the valid routes. `is_page` is true if the console serves
/// GET requests for the path.
pub(crate) async fn answer(gateway: &Gateway, request: &Request, is_page: bool) -> Answer {
    let path = request.uri().path();
    // The HTTP library drops the body of a response to HEAD.
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    if (method, path) == ("GET", OPENAPI_PATH) {
        return Ok(respond(
            StatusCode::OK,
            "application/json",
            openapi_document(proxy::base_path(request)),
        ));
    }
    let Some((_, template, names, body, handler)) =
        ROUTES.iter().find(|route| route.0 == method && matches_template(route.1, path))
    else {
        return Ok(no_route_response(method, path, is_page));
    };
    let caller = gateway.caller(request).await?;
    headers::check(request, *body)?;
    body.check_absent(request.body())?;
    let parameters = Parameters::of(request, names)?;
    let segment = |at| path.split('/').nth(at).unwrap_or_default();
    let queue = caller.client.queue(decode_name(segment(2))?);
    if !parameters.flag("stale")? {
        gateway.await_definitions().await;
    }
    match segment(1) {
        "topics" => body.check_right_on_topic(&caller, queue.name()).await?,
        _ => body.check_right(&caller, &queue).await?,
    }
    let audit = is_administrative_route(method, template)
        .then(|| {
            AuditLine::begin(gateway, &caller, request, format_args!("{method} {}", request.uri()))
        })
        .flatten();
    let answer = handler(Call {
        gateway,
        request,
        caller: &caller,
        queue,
        id: segment(4),
        parameters,
        body: request.body(),
    })
    .await;
    if let Some(line) = audit {
        line.end(answer.as_ref().map_or_else(|rejection| rejection.status, Response::status));
    }
    answer
}

/// The OpenAPI document of a listener that is reached below `base`.
fn openapi_document(base: &str) -> String {
    match base {
        "" => OPENAPI.to_owned(),
        _ => OPENAPI.replacen('{', &format!("{{\n  \"servers\": [{{\"url\": \"{base}\"}}],"), 1),
    }
}

fn matches_template(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let mut next_fits =
        |wanted: &str| segments.next().is_some_and(|it| it == wanted || wanted.starts_with('{'));
    template.split('/').all(&mut next_fits) && segments.next().is_none()
}

/// Lists the methods that a path allows, as the answer to `OPTIONS` or as a refusal.
fn no_route_response(method: &str, path: &str, is_page: bool) -> Response {
    let routes = ROUTES.iter().filter(|route| path == "*" || matches_template(route.1, path));
    let mut methods = BTreeSet::from_iter(routes.map(|route| route.0));
    if methods.contains("GET") || path == OPENAPI_PATH || is_page {
        methods.extend(["GET", "HEAD"]);
    }
    // Amazon's answer to a queue's URL without an action.
    if path.split('/').nth(1) == Some(AWS_ACCOUNT_ID) {
        return respond(
            StatusCode::NOT_FOUND,
            "text/xml",
            "<UnknownOperationException/>\n".to_owned(),
        );
    }
    if methods.is_empty() {
        let reason = format!("no such route: {path}; GET {OPENAPI_PATH} lists the routes");
        return Rejection::new(StatusCode::NOT_FOUND, reason).into_response();
    }
    let methods = Vec::from_iter(methods).join(", ");
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    if method != "OPTIONS" {
        let reason = format!("{path} takes only {methods}");
        response = Rejection::new(StatusCode::METHOD_NOT_ALLOWED, reason).into_response();
    }
    response
        .headers_mut()
        .insert(ALLOW, (methods + ", OPTIONS").parse().expect("methods are ASCII"));
    response
}

/// tests/console/ checks real requests and answers against the document's schemas.
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::console;
    use serde_json::Value;

    #[test]
    fn the_openapi_document_has_every_setting() {
        fn check<S: crate::setting_table::SettingTable>(schema: &str) {
            let document: Value = serde_json::from_str(OPENAPI).unwrap();
            for name in S::SETTINGS.iter().flat_map(|it| [it.name, it.json_name]) {
                assert!(
                    document["components"]["schemas"][schema]["properties"][name].is_object(),
                    "{schema} lacks {name}"
                );
            }
        }
        check::<client::QueueSettings>("Settings");
        check::<client::TopicSettings>("TopicSettings");
        check::<client::TenantLimits>("TenantLimits");
    }

    #[test]
    fn the_openapi_document_has_exactly_the_routes_and_parameters_of_the_code() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
        let mut described = BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            let operations = item.as_object().unwrap().iter().filter(|(_, it)| it.is_object());
            for (method, operation) in operations {
                let parameters = operation["parameters"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter(|it| it["in"] == "query");
                let names = Vec::from_iter(parameters.map(|it| it["name"].as_str().unwrap()));
                described.insert(format!("{} {path} {names:?}", method.to_uppercase()));
            }
        }
        let routes = ROUTES.iter().map(|(method, path, names, ..)| (*method, *path, *names));
        let routes = routes.chain([("GET", console::state::PATH, console::PARAMETERS)]);
        let served = routes.map(|(method, path, names)| format!("{method} {path} {names:?}"));
        assert_eq!(described, served.collect());
    }
}
