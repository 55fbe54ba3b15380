//! Decides who answers a request.

use crate::console::Console;
use crate::exchange::{Rejection, Request, Response, respond};
use crate::gateway::Gateway;
use crate::guard::Guard;
use crate::health::Health;
use crate::proxy::Ingress;
use crate::{rest, sqs};
use hyper::StatusCode;
use std::rc::Rc;

/// The state of all routes.
pub(crate) struct Routes {
    pub(crate) gateway: Rc<Gateway>,
    pub(crate) ingress: Ingress,
    guard: Guard,
    console: Rc<Console>,
}

impl Routes {
    pub(crate) fn new(
        console: Rc<Console>,
        gateway: Rc<Gateway>,
        ingress: Ingress,
        guard: Guard,
    ) -> Self {
        Self { gateway, ingress, guard, console }
    }

    /// Answers a request, or says why its body was not `read`.
    pub(crate) async fn answer(&self, request: &Request, read: Result<(), Rejection>) -> Response {
        if request.uri().path() == "/readyz" {
            return match self.gateway.node.health().await {
                Some(Health::Ready { remark }) => {
                    respond(StatusCode::OK, "text/plain", format!("ready{remark}\n"))
                }
                Some(Health::NotReady { reason }) => respond(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "text/plain",
                    format!("not ready: {reason}\n"),
                ),
                None => respond(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "text/plain",
                    "the node is stopping\n".to_owned(),
                ),
            };
        }
        let is_sqs = sqs::claims(request);
        match read.and_then(|()| self.guard.check(request, is_sqs)) {
            admitted if is_sqs => sqs::answer(&self.gateway, request, admitted).await,
            Ok(()) => self.route(request).await,
            Err(rejection) => rejection.into_response(),
        }
    }

    /// Answers a request that is not for SQS.
    async fn route(&self, request: &Request) -> Response {
        let answer = match self.console.answer(request).await {
            Some(answer) => answer,
            None => rest::answer(&self.gateway, request).await,
        };
        answer.unwrap_or_else(Rejection::into_response)
    }
}
