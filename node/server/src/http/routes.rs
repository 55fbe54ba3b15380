//! Decides who answers a request.

use super::console::Console;
use super::exchange::{Rejection, Request, Response};
use super::gateway::Gateway;
use super::guard::Guard;
use super::{plain, sqs};
use std::rc::Rc;

/// The state of all routes.
pub(super) struct Routes {
    pub(super) gateway: Rc<Gateway>,
    guard: Guard,
    console: Rc<Console>,
}

impl Routes {
    pub(super) fn new(console: Rc<Console>, gateway: Rc<Gateway>, guard: Guard) -> Self {
        Self { gateway, guard, console }
    }

    /// Answers a request, or says why its body was not `read`.
    pub(super) async fn answer(&self, request: &Request, read: Result<(), Rejection>) -> Response {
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
            None => plain::answer(&self.gateway, request).await,
        };
        answer.unwrap_or_else(Rejection::into_response)
    }
}
