//! Request routing: probes are answered at once; other requests are checked by their headers, then read and dispatched.

use crate::budget::{BODY_BYTES_MAX, SMALL_BODY_BYTES, wait_for_capacity};
use crate::config::Config;
use crate::connection::HEAD_BYTES_MAX;
use crate::console::{self, Console};
use crate::exchange::{ConnectionInfo, Rejection, Request, Response};
use crate::gateway::Gateway;
use crate::guard::CrossSiteGuard;
use crate::listener::ConnectionSlot;
use crate::proxy::Ingress;
use crate::{aws_dispatch, health, rest};
use bytes::Bytes;
use client::Withdrawal;
use hyper::body::{Body, Incoming};
use hyper::header::{DATE, HeaderValue, RETRY_AFTER};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use server::memory::pool::MemoryReservation;
use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// The last second that a `Date` header can express.
const DATE_SECONDS_MAX: u64 = 253_402_300_799;

/// What the connections of one edge share.
pub(crate) struct Routes {
    pub(crate) edge: usize,
    pub(crate) gateway: Arc<Gateway>,
    ingress: Ingress,
    guard: CrossSiteGuard,
    console: Arc<Console>,
    /// The cached `Date` header, with the Unix second that it shows.
    date: RefCell<Option<(u64, HeaderValue)>>,
}

/// Cancels a request's calls if its future is dropped before it has an answer.
struct CancelCallsOnDrop<'a>(Option<&'a Withdrawal>);

impl Drop for CancelCallsOnDrop<'_> {
    fn drop(&mut self) {
        self.0.into_iter().for_each(Withdrawal::withdraw);
    }
}

impl Routes {
    pub(crate) fn new(
        edge: usize,
        config: &Config,
        gateway: Arc<Gateway>,
        console: Arc<Console>,
    ) -> Self {
        let guard = CrossSiteGuard::new(config.host_names.clone());
        let ingress = Ingress::new(config.public_url.clone(), config.trusted_proxies.clone());
        Self { edge, gateway, ingress, guard, console, date: RefCell::default() }
    }

    /// The answer to a request, its memory, and whether its body was read.
    pub(crate) async fn handle_request(
        &self,
        head: Parts,
        body: &mut Incoming,
        arrival: ConnectionInfo,
        place: &ConnectionSlot,
    ) -> (Response, MemoryReservation, bool) {
        let mut request = self.ingress.resolve(head, arrival);
        let (mut response, is_read) = match self.answer_health_probe(&request).await {
            Some(response) => (response, false),
            None => match self.read(&request, body, place).await {
                Ok((bytes, mut charge)) => {
                    if bytes.len() > SMALL_BODY_BYTES {
                        // A command that was sent outlives a caller who hangs up.
                        request.withdrawal.hold(charge.take());
                    }
                    *request.http.body_mut() = bytes;
                    (self.serve(&request).await, true)
                }
                Err(rejection) => (Box::pin(self.route(&request, Err(rejection))).await, false),
            },
        };
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response.headers_mut().insert(DATE, self.date());
        if response.body().capacity() > HEAD_BYTES_MAX {
            response.body_mut().shrink_to_fit();
        }
        let bytes = response.body().capacity();
        let charge =
            self.gateway.resources.budget.answers.pool_for_size(bytes).force_reserve(bytes);
        (response, charge, is_read)
    }

    /// Answers a health probe, for any caller and any `Host`: a load balancer has no credentials.
    async fn answer_health_probe(&self, request: &Request) -> Option<Response> {
        let Gateway { node, resources, .. } = &*self.gateway;
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        match request.uri().path() {
            // In an SQS request, `/healthz` and `/readyz` are the names of queues.
            _ if !is_read || aws_dispatch::is_aws_request(request) => None,
            "/healthz" => Some(health::liveness(node).await),
            "/readyz" => Some(health::readiness(node, &resources.lifecycle).await),
            _ => None,
        }
    }

    async fn read(
        &self,
        head: &Request,
        body: &mut Incoming,
        place: &ConnectionSlot,
    ) -> Result<(Bytes, Option<MemoryReservation>), Rejection> {
        if wait_for_capacity(place.wait_for_regular_slot()).await.is_none() {
            let reason = format!(
                "all {} connections of this node are busy; try again, or try another node",
                place.max()
            );
            return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason));
        }
        let bytes_max = match aws_dispatch::is_aws_request(head) {
            true => BODY_BYTES_MAX,
            false => rest::body_bytes_max(head.method(), head.uri().path()),
        };
        if body.size_hint().upper().is_none_or(|bytes| bytes > SMALL_BODY_BYTES as u64) {
            Box::pin(
                self.gateway.check_header_credentials(
                    head,
                    aws_dispatch::signing_user_name(head).as_deref(),
                ),
            )
            .await?;
        }
        self.gateway.resources.budget.read(body, bytes_max).await
    }

    /// Answers a request whose body is read. Its calls are cancelled if it is dropped, or if the gateway is cut off
    /// from the leader; in that case the response reports their outcome.
    async fn serve(&self, request: &Request) -> Response {
        let mut unanswered = CancelCallsOnDrop(Some(&request.withdrawal));
        let lifecycle = &self.gateway.resources.lifecycle;
        let mut routed = pin!(self.route(request, Ok(())));
        let response = match lifecycle.unless_leader_unreachable(&mut routed).await {
            Some(response) => response,
            None => {
                request.withdrawal.withdraw();
                routed.await
            }
        };
        unanswered.0 = None;
        response
    }

    /// Dispatches a request. If `read` is an error, responds with it in the format of the request's protocol.
    async fn route(&self, request: &Request, read: Result<(), Rejection>) -> Response {
        let is_aws = aws_dispatch::is_aws_request(request);
        let admitted = read.and_then(|()| self.guard.check(request, is_aws));
        if is_aws {
            let admitted = admitted.and_then(|()| self.gateway.check_not_removed());
            return aws_dispatch::answer(&self.gateway, request, admitted).await;
        }
        let answer = async {
            admitted?;
            if let Some(answer) = self.console.answer(request).await {
                return answer;
            }
            self.gateway.check_not_removed()?;
            rest::answer(&self.gateway, request, console::serves(request.uri().path())).await
        };
        // Boxed, as the future of every request is as large as that of the largest route, and is copied twice.
        Box::pin(answer).await.unwrap_or_else(Rejection::into_response)
    }

    /// The `Date` header. SDKs correct their clocks by it, so it shows the clock against which signatures are checked.
    fn date(&self) -> HeaderValue {
        let second = (self.gateway.now_millis() / 1_000).min(DATE_SECONDS_MAX);
        let mut date = self.date.borrow_mut();
        date.take_if(|(known, _)| *known != second);
        let (_, value) = date.get_or_insert_with(|| {
            let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(second));
            (second, HeaderValue::try_from(text).expect("a date is ASCII"))
        });
        value.clone()
    }
}
