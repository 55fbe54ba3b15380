//! The console: a web page, and the cluster state that the page and `posthaste top` show.
//!
//! Two background tasks keep the state current, so a request waits for no other node and many readers cost little more
//! than one. While the console is not in use, only rates and depths are updated, and less often. This module is read-only: the
//! page makes changes through `rest`. Next: `census`, `rates`, `depths` and `listing` for the queues, `timeline` and `health` for
//! the nodes.

mod census;
mod depths;
mod health;
mod listing;
mod page;
mod rates;
pub mod state;
mod timeline;

use crate::doctor::Examination;
use crate::exchange::{Rejection, Request, Response};
use crate::gateway::Gateway;
use crate::proxy;
use crate::rest::Parameters;
use census::QueueStatsSample;
use depths::Depths;
use health::HealthChecks;
use hyper::{Method, StatusCode};
use listing::{DeadLetterSources, Listing, Query};
use rates::Rates;
use serde::Serialize;
use server::Observer;
use server::locked::Locked;
use state::State;
use std::sync::Arc;
use std::time::Duration;
use timeline::{Recorder, Timeline};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

/// The console counts as in use for this long after a request.
const IN_USE_DURATION_AFTER_REQUEST: Duration = Duration::from_secs(30);
/// How long the first request waits for the queue counters and health checks; after that it is answered without them.
const FIRST_DATA_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_CHECK_PAUSE: Duration = Duration::from_secs(2);
/// The pause between two samples grows with the number of queues, so sampling takes a bounded share of the time.
const SAMPLE_PAUSE_PER_QUEUE: Duration = Duration::from_micros(50);
const SAMPLE_PAUSE_MIN: Duration = Duration::from_secs(1);
/// How many times longer the pause between samples is while the console is not in use.
const IDLE_PAUSE_FACTOR: u32 = 10;

pub(crate) const PARAMETERS: &[&str] = &["search", "sort", "reverse", "offset", "max", "queue"];

/// The answer of `/console/state`: what `posthaste top` reads too, and what only the page needs.
#[derive(Default, Serialize)]
struct PageState {
    #[serde(flatten)]
    shared: State,
    may: Vec<&'static str>,
    /// The times and depths of the selected queue.
    depth: Vec<[u64; 2]>,
    dead_letter_sources: DeadLetterSources,
}

/// A node has one console, whichever edge serves a request for it.
pub(crate) struct Console {
    gateway: Arc<Gateway>,
    timeline: watch::Receiver<Timeline>,
    /// Wakes the two background tasks when the console comes into use.
    wanted: Notify,
    /// Wakes the requests that wait for the first queue counters and health checks.
    updated: Notify,
    data: Locked<Data>,
}

struct Data {
    /// A reference point for converting local monotonic time to cluster time: an instant, and the cluster's time then.
    clock: (Instant, u64),
    watched_until: Instant,
    topic_count: u64,
    rates: Rates,
    depths: Depths,
    listing: Option<Listing>,
    observed: HealthChecks,
}

impl Data {
    fn is_in_use(&self) -> bool {
        Instant::now() < self.watched_until
    }

    fn is_complete(&self) -> bool {
        self.listing.is_some() && self.observed.examination.is_some()
    }

    fn now_millis(&self) -> u64 {
        let (then, millis) = self.clock;
        millis + then.elapsed().as_millis() as u64
    }
}

/// An observer for the node, and the function that makes the console.
pub(crate) fn create_observer_and_maker()
-> (Box<dyn Observer>, impl FnOnce(Arc<Gateway>) -> Arc<Console> + Send) {
    let recorder = Recorder::default();
    let timeline = recorder.timeline.subscribe();
    let make = move |gateway| {
        let data = Locked::new(Data {
            clock: (Instant::now(), 0),
            watched_until: Instant::now(),
            topic_count: 0,
            rates: Rates::default(),
            depths: Depths::default(),
            listing: None,
            observed: HealthChecks::default(),
        });
        Arc::new(Console { gateway, timeline, wanted: Notify::new(), updated: Notify::new(), data })
    };
    (Box::new(recorder), make)
}

/// Whether the console serves GET requests for this path.
pub(crate) fn serves(path: &str) -> bool {
    path == state::PATH || page::find(path).is_some()
}

impl Console {
    /// Starts the two background tasks, on this thread.
    pub(crate) fn start(self: &Arc<Self>) {
        spawn_local(self.clone().sample_queues_forever());
        spawn_local(self.clone().examine_cluster());
    }

    /// Answers a console request; `None` if the request is not for the console.
    pub(crate) async fn answer(&self, request: &Request) -> Option<Result<Response, Rejection>> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        if request.uri().path() != state::PATH {
            return page::file(request.uri().path(), proxy::base_path(request)).map(Ok);
        }
        let json = |state| serde_json::to_string(&state).expect("the state has no maps") + "\n";
        Some(
            self.state(request)
                .await
                .map(|state| page::response_with_security_headers("application/json", json(state))),
        )
    }

    async fn state(&self, request: &Request) -> Result<PageState, Rejection> {
        let caller = self.gateway.caller(request).await?;
        let parameters = Parameters::of(request, PARAMETERS)?;
        let query = Query::parse(&parameters, caller.user.as_ref().map(|it| it.rights.clone()))?;
        self.mark_in_use_and_await_data().await;
        let data = &mut *self.data.lock();
        let observed = if query.may_observe() { &data.observed } else { &HealthChecks::default() };
        let state =
            health::build_console_state(&self.timeline.borrow(), observed, data.now_millis());
        let mut state = state.ok_or_else(|| {
            Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "the node is starting; see its log")
        })?;
        state.cluster = self.gateway.identity.cluster.to_string();
        state.node = self.gateway.identity.node.0;
        state.user = Some(caller.name.clone()).filter(|name| !name.is_empty());
        state.topic_count = if query.may_observe() { data.topic_count } else { 0 };
        let mut page =
            PageState { shared: state, may: query.general_rights(), ..PageState::default() };
        let Some(listing) = &mut data.listing else { return Ok(page) };
        page.shared.queues = listing.page(&query, &data.rates);
        page.shared.selected =
            parameters.text("queue").and_then(|it| listing.queue_figures(it, &query, &data.rates));
        if let Some(it) = &page.shared.selected {
            let depth = (it.available + it.leased + it.delayed) as u32;
            page.depth = data.depths.series(&it.queue, depth, listing.sampled_millis);
            page.dead_letter_sources = listing.dead_letter_sources(&it.queue, &query);
        }
        Ok(page)
    }

    /// Marks the console as in use, and waits until it has data to show.
    async fn mark_in_use_and_await_data(&self) {
        self.data.lock().watched_until = Instant::now() + IN_USE_DURATION_AFTER_REQUEST;
        self.wanted.notify_waiters();
        let ready = async {
            loop {
                // Made before the check, here and below, so that a notification from another edge is not missed.
                let updated = self.updated.notified();
                if self.data.lock().is_complete() {
                    break;
                }
                updated.await;
            }
        };
        let _in_time = timeout(FIRST_DATA_TIMEOUT, ready).await;
    }

    /// Samples the counters of all queues periodically until the node stops.
    async fn sample_queues_forever(self: Arc<Self>) -> Option<()> {
        let (node, start, mut spare) =
            (&self.gateway.node, Instant::now(), None::<QueueStatsSample>);
        loop {
            let read = node.inspect(|now, replica| {
                (
                    (Instant::now(), timeline::cluster_time_millis(now, replica)),
                    replica.machine().topic_count(),
                )
            });
            let (clock, topic_count) = read.await?;
            let mut census = spare.take().unwrap_or_default().refresh(node).await?;
            let at_millis = start.elapsed().as_millis() as u64;
            let pause = SAMPLE_PAUSE_MIN.max(SAMPLE_PAUSE_PER_QUEUE * census.rows.len() as u32);
            let wanted = self.wanted.notified();
            let is_in_use = {
                let data = &mut *self.data.lock();
                (data.clock, data.topic_count) = (clock, topic_count);
                let moved = data.rates.record_sample(&mut census, at_millis);
                data.depths.record_sample(&census, &moved, at_millis);
                let old = data.listing.take();
                if data.is_in_use() {
                    let listing = Listing::new(census, data.now_millis());
                    let found = health::dead_letter_findings(&listing.census);
                    data.observed.of_queues.update(found, data.now_millis());
                    (data.listing, spare) = (Some(listing), old.map(|old| old.census));
                } else {
                    drop(census);
                }
                data.listing.is_some()
            };
            if is_in_use {
                self.updated.notify_waiters();
                sleep(pause).await;
            } else {
                let _is_wanted = timeout(pause * IDLE_PAUSE_FACTOR, wanted).await;
            }
        }
    }

    async fn examine_cluster(self: Arc<Self>) {
        loop {
            let wanted = self.wanted.notified();
            if !self.data.lock().is_in_use() {
                self.data.lock().observed = HealthChecks::default();
                wanted.await;
            }
            if let Ok(own) = self.gateway.node_account().await {
                let examination = Examination::of(&own.client).await;
                let data = &mut *self.data.lock();
                let found = health::cluster_findings(&examination, data.now_millis());
                data.observed.of_cluster.update(found, data.now_millis());
                data.observed.examination = Some(examination);
                self.updated.notify_waiters();
            }
            sleep(HEALTH_CHECK_PAUSE).await;
        }
    }
}
