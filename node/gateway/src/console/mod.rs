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
use state::State;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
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

pub(crate) struct Console {
    gateway: Rc<Gateway>,
    timeline: watch::Receiver<Timeline>,
    /// A reference point for converting local monotonic time to cluster time: an instant, and the cluster's time then.
    clock: Cell<(Instant, u64)>,
    watched_until: Cell<Instant>,
    topic_count: Cell<u64>,
    /// Wakes the two background tasks when the console comes into use.
    wanted: Notify,
    /// Wakes the requests that wait for the first queue counters and health checks.
    updated: Notify,
    rates: RefCell<Rates>,
    depths: RefCell<Depths>,
    listing: RefCell<Option<Listing>>,
    observed: RefCell<HealthChecks>,
}

/// An observer for the node, and the function that starts the console on the listener's thread.
pub(crate) fn create_observer_and_starter()
-> (Box<dyn Observer>, impl FnOnce(Rc<Gateway>) -> Rc<Console> + Send) {
    let recorder = Recorder::default();
    let timeline = recorder.timeline.subscribe();
    let start = move |gateway| {
        let console = Rc::new(Console {
            gateway,
            timeline,
            clock: Cell::new((Instant::now(), 0)),
            watched_until: Cell::new(Instant::now()),
            topic_count: Cell::new(0),
            wanted: Notify::new(),
            updated: Notify::new(),
            rates: RefCell::default(),
            depths: RefCell::default(),
            listing: RefCell::default(),
            observed: RefCell::default(),
        });
        spawn_local(console.clone().sample_queues_forever());
        spawn_local(console.clone().examine_cluster());
        console
    };
    (Box::new(recorder), start)
}

/// Whether the console serves GET requests for this path.
pub(crate) fn serves(path: &str) -> bool {
    path == state::PATH || page::find(path).is_some()
}

impl Console {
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
        let (observed, rates) = (self.observed.borrow(), self.rates.borrow());
        let observed = if query.may_observe() { &observed } else { &HealthChecks::default() };
        let state =
            health::build_console_state(&self.timeline.borrow(), observed, self.now_millis());
        let mut state = state.ok_or_else(|| {
            Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "the node is starting; see its log")
        })?;
        state.cluster = self.gateway.identity.cluster.to_string();
        state.node = self.gateway.identity.node.0;
        state.user = Some(caller.name.clone()).filter(|name| !name.is_empty());
        state.topic_count = if query.may_observe() { self.topic_count.get() } else { 0 };
        let mut page =
            PageState { shared: state, may: query.general_rights(), ..PageState::default() };
        let Some(listing) = &mut *self.listing.borrow_mut() else { return Ok(page) };
        page.shared.queues = listing.page(&query, &rates);
        page.shared.selected =
            parameters.text("queue").and_then(|it| listing.queue_figures(it, &query, &rates));
        if let Some(it) = &page.shared.selected {
            let depth = (it.available + it.leased + it.delayed) as u32;
            page.depth = self.depths.borrow_mut().series(&it.queue, depth, listing.sampled_millis);
            page.dead_letter_sources = listing.dead_letter_sources(&it.queue, &query);
        }
        Ok(page)
    }

    /// Marks the console as in use, and waits until it has data to show.
    async fn mark_in_use_and_await_data(&self) {
        let now = Instant::now();
        self.watched_until.set(now + IN_USE_DURATION_AFTER_REQUEST);
        self.wanted.notify_waiters();
        let is_ready =
            || self.listing.borrow().is_some() && self.observed.borrow().examination.is_some();
        let ready = async {
            while !is_ready() {
                self.updated.notified().await;
            }
        };
        let _in_time = timeout(FIRST_DATA_TIMEOUT, ready).await;
    }

    fn is_in_use(&self) -> bool {
        Instant::now() < self.watched_until.get()
    }

    fn now_millis(&self) -> u64 {
        let (then, millis) = self.clock.get();
        millis + then.elapsed().as_millis() as u64
    }

    /// Samples the counters of all queues periodically until the node stops.
    async fn sample_queues_forever(self: Rc<Self>) -> Option<()> {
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
            self.clock.set(clock);
            self.topic_count.set(topic_count);
            let mut census = spare.take().unwrap_or_default().refresh(node).await?;
            let at_millis = start.elapsed().as_millis() as u64;
            let moved = self.rates.borrow_mut().record_sample(&mut census, at_millis);
            self.depths.borrow_mut().record_sample(&census, &moved, at_millis);
            drop(moved);
            let pause = SAMPLE_PAUSE_MIN.max(SAMPLE_PAUSE_PER_QUEUE * census.rows.len() as u32);
            if self.is_in_use() {
                let listing = Listing::new(census, self.now_millis());
                let found = health::dead_letter_findings(&listing.census);
                self.observed.borrow_mut().of_queues.update(found, self.now_millis());
                spare = self.listing.replace(Some(listing)).map(|old| old.census);
                self.updated.notify_waiters();
                sleep(pause).await;
            } else {
                drop((census, self.listing.take()));
                let _is_wanted = timeout(pause * IDLE_PAUSE_FACTOR, self.wanted.notified()).await;
            }
        }
    }

    async fn examine_cluster(self: Rc<Self>) {
        loop {
            if !self.is_in_use() {
                self.observed.take();
                self.wanted.notified().await;
            }
            if let Ok(own) = self.gateway.node_account().await {
                let examination = Examination::of(&own.client).await;
                let found = health::cluster_findings(&examination, self.now_millis());
                let mut observed = self.observed.borrow_mut();
                observed.of_cluster.update(found, self.now_millis());
                observed.examination = Some(examination);
                self.updated.notify_waiters();
            }
            sleep(HEALTH_CHECK_PAUSE).await;
        }
    }
}
