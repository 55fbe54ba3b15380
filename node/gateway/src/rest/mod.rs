//! Plain HTTP and JSON, for curl and for languages without an SDK.
//!
//! Owns the routes, which `openapi.json` describes. Every call goes through its caller's client, so the cluster checks
//! the rights. No GET changes anything. Next: `parameters` for requests, `answer` for responses and status codes.

mod answer;
mod browse;
mod call;
mod deliveries;
mod parameters;
mod queues;
mod send;

pub(crate) use parameters::Parameters;

use crate::exchange::{Rejection, Request, Response, respond};
use crate::gateway::Gateway;
use answer::{Answer, bad_request};
use call::Call;
use hyper::header::ALLOW;
use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use std::pin::Pin;

const OPENAPI: &str = include_str!("openapi.json");

type Handler = for<'a> fn(Call<'a>) -> Pin<Box<dyn Future<Output = Answer> + 'a>>;

/// Method, path, query parameters, and handler.
type Route = (&'static str, &'static str, &'static [&'static str], Handler);

#[rustfmt::skip] // A table: a route a line.
const ROUTES: &[Route] = &[
    ("POST", "/queues/{queue}/messages", &["id", "from", "header", "delay", "group", "key", "key_window"], |it| Box::pin(send::one(it))),
    ("POST", "/queues/{queue}/batch", &[], |it| Box::pin(send::batch(it))),
    ("POST", "/queues/{queue}/receive", &["max", "wait", "lease", "take"], |it| Box::pin(deliveries::receive(it))),
    ("POST", "/queues/{queue}/ack", &["handle"], |it| Box::pin(deliveries::ack(it))),
    ("POST", "/queues/{queue}/nack", &["handle", "delay"], |it| Box::pin(deliveries::nack(it))),
    ("POST", "/queues/{queue}/extend", &["handle", "lease"], |it| Box::pin(deliveries::extend(it))),
    ("GET", "/queues/{queue}/messages", &["after", "max", "body_max", "stale"], |it| Box::pin(browse::page(it))),
    ("GET", "/queues/{queue}/messages/{id}", &[], |it| Box::pin(browse::get(it))),
    ("DELETE", "/queues/{queue}/messages/{id}", &[], |it| Box::pin(browse::delete(it))),
    ("GET", "/queues", &["after", "max", "stale"], |it| Box::pin(queues::list(it))),
    ("PUT", "/queues/{queue}", &[], |it| Box::pin(queues::create(it))),
    ("GET", "/queues/{queue}", &[], |it| Box::pin(queues::describe(it))),
    ("PATCH", "/queues/{queue}", &[], |it| Box::pin(queues::change(it))),
    ("DELETE", "/queues/{queue}", &[], |it| Box::pin(queues::delete(it))),
    ("POST", "/queues/{queue}/purge", &[], |it| Box::pin(queues::purge(it))),
    ("POST", "/queues/{queue}/redrives", &["to", "per_second"], |it| Box::pin(queues::redrive(it))),
    ("DELETE", "/queues/{queue}/redrives/{id}", &[], |it| Box::pin(queues::cancel_redrive(it))),
];

/// Answers any request, if only with the way to the routes.
pub(crate) async fn answer(gateway: &Gateway, request: &Request) -> Answer {
    let path = request.uri().path();
    // The HTTP library drops the body of a response to HEAD.
    let method = if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
    if (method, path) == ("GET", "/openapi.json") {
        return Ok(respond(StatusCode::OK, "application/json", OPENAPI.to_owned()));
    }
    let routes = || ROUTES.iter().filter(|(_, template, ..)| fits(template, path));
    let Some((_, _, names, handler)) = routes().find(|route| route.0 == method) else {
        return Ok(no_route(path, &Vec::from_iter(routes().map(|route| route.0)).join(", ")));
    };
    let caller = gateway.caller(request).await?;
    let parameters = Parameters::of(request, names)?;
    let segment = |at| path.split('/').nth(at).unwrap_or_default();
    let queue = caller.client.queue(queue_name(segment(2))?);
    if !parameters.flag("stale")? {
        gateway.node.await_operations().await;
    }
    handler(Call { caller: &caller, queue, id: segment(4), parameters, body: request.body() }).await
}

fn fits(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let mut next_fits =
        |wanted: &str| segments.next().is_some_and(|it| it == wanted || wanted.starts_with('{'));
    template.split('/').all(&mut next_fits) && segments.next().is_none()
}

fn queue_name(segment: &str) -> Result<String, Rejection> {
    // Clients resolve `.` and `..` in a path, however they are escaped.
    let segment = if matches!(segment, "=." | "=..") { &segment[1..] } else { segment };
    let name = percent_decode_str(segment).decode_utf8();
    Ok(name.map_err(|_| bad_request(format!("the queue name `{segment}` is not UTF-8")))?.into())
}

fn no_route(path: &str, methods: &str) -> Response {
    if methods.is_empty() {
        let reason = format!("there is nothing at {path}; GET /openapi.json lists the routes");
        return Rejection::new(StatusCode::NOT_FOUND, reason).into_response();
    }
    let reason = format!("{path} takes only {methods}");
    let mut response = Rejection::new(StatusCode::METHOD_NOT_ALLOWED, reason).into_response();
    response.headers_mut().insert(ALLOW, methods.parse().expect("methods are ASCII"));
    response
}

/// tests/console/ checks real requests and answers against the document's schemas.
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::console;
    use serde_json::Value;
    use std::collections::BTreeSet;

    #[test]
    fn the_openapi_document_has_exactly_the_routes_and_parameters_of_the_code() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
        let mut described = BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            let operations = item.as_object().unwrap().iter().filter(|(_, it)| it.is_object());
            for (method, operation) in operations {
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                let names = Vec::from_iter(parameters.map(|it| it["name"].as_str().unwrap()));
                described.insert(format!("{} {path} {names:?}", method.to_uppercase()));
            }
        }
        let routes = ROUTES.iter().map(|(method, path, names, _)| (*method, *path, *names));
        let routes = routes.chain([("GET", console::state::PATH, console::PARAMETERS)]);
        let served = routes.map(|(method, path, names)| format!("{method} {path} {names:?}"));
        assert_eq!(described, served.collect());
    }
}
