//! The calls on a queue.

use crate::call::{Call, Output, WithWarnings};
use crate::connection::Connection;
use crate::convert::{Json, Span, counters, in_range};
use crate::error::Error;
use crate::message::{Message, NewMessage, Receipt, Source, encode_body, parse_id};
use crate::settings::{Changes, Settings};
use client::Withdrawal;
use gateway::schedule_forms::schedule_json;
use gateway::warnings;
use posthaste::{Accepted, ErrorKind, Precondition, ReceiveMode, Received, Settled, Settlement};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use serde_json::{Value, json};
use std::pin::pin;
use std::sync::Arc;

const MESSAGES_PER_CALL_MAX: i64 = 4_096;

#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Queue {
    pub(crate) connection: Py<Connection>,
    pub(crate) name: Arc<str>,
    has_transient_ids: bool,
    precondition: Precondition,
}

#[pymethods]
impl Queue {
    #[new]
    fn new(connection: Py<Connection>, name: &str, transient_ids: bool, must_exist: bool) -> Self {
        let precondition = if must_exist { Precondition::Exists } else { Precondition::None };
        Self { connection, name: name.into(), has_transient_ids: transient_ids, precondition }
    }

    fn send(&self, message: NewMessage) -> Result<Call, Error> {
        self.send_in_order(vec![message], |all| Receipt::from(all[0]))
    }

    fn send_many(&self, messages: Vec<NewMessage>) -> Result<Call, Error> {
        if messages.is_empty() {
            return self.call(async |_| Ok(Vec::<Receipt>::new()));
        }
        self.send_in_order(messages, |all| Vec::from_iter(all.into_iter().map(Receipt::from)))
    }

    fn receive(&self, count: i64, wait: Span, lease: Span) -> Result<Call, Error> {
        let count = in_range("count", count, 1, MESSAGES_PER_CALL_MAX)?;
        let (name, mode) = (Arc::clone(&self.name), ReceiveMode::Lease { millis: lease.millis() });
        self.connection.get().spawn(move |session, mut reply| {
            let (queue, closing, token) =
                (session.client.queue(&*name), session.closing(), Withdrawal::default());
            let cancellable = session.client.with_cancellation(&token).queue(&*name);
            async move {
                let mut receiving = pin!(async {
                    let messages = cancellable.receive(count, mode).wait(wait.0).await?;
                    Ok(Undelivered { messages, queue, runtime: tokio::runtime::Handle::current() })
                });
                tokio::select! {
                    biased;
                    received = &mut receiving => return reply.send(received),
                    () = reply.cancelled() => {}
                    () = closing => reply.send(Err::<(), _>(Error::closed())),
                }
                token.withdraw();
                drop(receiving.await);
            }
        })
    }

    fn ack(&self, messages: Vec<PyRef<'_, Message>>) -> Result<Call, Error> {
        self.settle(&messages, Settlement::Acknowledge, String::new())
    }

    fn complete(&self, message: &Message, result: &Bound<'_, PyAny>) -> PyResult<Call> {
        self.check_owns(message)?;
        let (handle, result) = (message.handle()?, encode_body(result)?);
        Ok(self.call(async move |queue| Ok(name_of(queue.complete(handle, result).await?)))?)
    }

    fn progress(&self, message: &Message, text: String) -> Result<Call, Error> {
        self.check_owns(message)?;
        let handle = message.handle()?;
        self.call(async move |queue| Ok(name_of(queue.report_progress(handle, &text).await?)))
    }

    fn records(&self, count: i64, state: Option<&str>, after: Option<&str>) -> Result<Call, Error> {
        crate::records::list(self, count, state, after)
    }

    fn nack(
        &self,
        messages: Vec<PyRef<'_, Message>>,
        delay: Span,
        reason: String,
    ) -> Result<Call, Error> {
        self.settle(&messages, Settlement::Release { delay_millis: delay.millis() }, reason)
    }

    fn snooze(
        &self,
        messages: Vec<PyRef<'_, Message>>,
        delay: Span,
        holds_tenant: bool,
    ) -> Result<Call, Error> {
        let snooze = Settlement::Snooze { delay_millis: delay.millis().max(1), holds_tenant };
        self.settle(&messages, snooze, String::new())
    }

    fn reject(&self, messages: Vec<PyRef<'_, Message>>, reason: String) -> Result<Call, Error> {
        self.settle(&messages, Settlement::Reject, reason)
    }

    fn extend(&self, messages: Vec<PyRef<'_, Message>>, lease: Span) -> Result<Call, Error> {
        self.settle(&messages, Settlement::Extend { lease_millis: lease.millis() }, String::new())
    }

    fn browse(&self, count: i64, after: Option<&Message>) -> Result<Call, Error> {
        let count = in_range("count", count, 1, MESSAGES_PER_CALL_MAX)?;
        after.into_iter().try_for_each(|it| self.check_owns(it))?;
        let after = match after.map(|it| &it.source) {
            Some(Source::Browsed(stored)) => Some(stored.place),
            Some(Source::Received(_) | Source::Dropped(_)) => {
                return Err(Error::invalid("`after` must be a message that browse() returned"));
            }
            None => None,
        };
        let name = Arc::clone(&self.name);
        self.call(async move |queue| {
            let found = queue.browse(after, count).await?.into_iter();
            Ok(Vec::from_iter(found.map(|it| Message::new(&name, Source::Browsed(it)))))
        })
    }

    fn get(&self, id: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (id, name) = (parse_id(id)?, Arc::clone(&self.name));
        Ok(self.call(async move |queue| {
            Ok(queue.get(id).await?.map(|it| Message::new(&name, Source::Browsed(it))))
        })?)
    }

    fn remove(&self, id: &Bound<'_, PyAny>) -> PyResult<Call> {
        let id = parse_id(id)?;
        Ok(self.call(async move |queue| Ok(queue.remove(&[id]).await? == [true]))?)
    }

    fn failures(&self, messages: Vec<PyRef<'_, Message>>) -> Result<Call, Error> {
        messages.iter().try_for_each(|it| self.check_owns(it))?;
        let messages = Vec::from_iter(messages.iter().map(|it| it.id_and_position()));
        self.call(async move |queue| {
            let failures = queue.details(&messages).await?.into_iter().map(|it| it?.failure);
            Ok(Json(Value::from_iter(failures.map(|failure| failure.map_or(Value::Null, |it| {
                let (cause, reason) = (it.cause.name(), it.cause.reason());
                json!({"queue": it.queue, "deliveries": it.deliveries, "cause": cause, "reason": reason})
            })))))
        })
    }

    fn details(&self, message: &Message) -> Result<Call, Error> {
        self.check_owns(message)?;
        let (name, message) = (Arc::clone(&self.name), message.id_and_position());
        self.connection.get().call(async move |client| {
            let Some(it) = client.queue(&*name).details(&[message]).await?.pop().flatten() else {
                return Ok(Json(Value::Null));
            };
            let timeline = client.timeline_status(None).await?.timeline;
            let (key, until) = it.key.unzip();
            let [expires, until] = [it.expires_at, until].map(|at| at.map(|it| timeline.utc(it).millis()));
            Ok(Json(json!({"priority": it.priority, "expires_at_millis": expires, "key": key, "key_expires_at_millis": until})))
        })
    }

    fn schedules(&self) -> Result<Call, Error> {
        self.call(async |queue| {
            Ok(Json(queue.schedules().await?.iter().map(schedule_json).collect()))
        })
    }

    fn redrive(&self, to: Option<String>, per_second: Option<u32>) -> Result<Call, Error> {
        self.call(async move |queue| Ok(queue.redrive(to.as_deref(), per_second).await?.total))
    }

    fn create(&self, exist_ok: bool, settings: &Bound<'_, PyDict>) -> PyResult<Call> {
        let changes = Changes::parse(settings)?;
        Ok(self.call(async move |queue| {
            let settings = changes.apply_to_defaults();
            let warnings = warnings::of_queue(queue.name(), &settings);
            match queue.create(settings).await {
                Err(error) if exist_ok && error.kind() == ErrorKind::AlreadyExists => {}
                created => return Ok(WithWarnings(created.map(|()| true)?, warnings)),
            }
            let existing = if changes.is_empty() { None } else { queue.describe().await.ok() };
            let ignored = existing.map(|it| changes.ignored(queue.name(), it.settings));
            Ok(WithWarnings(false, ignored.unwrap_or_default()))
        })?)
    }

    fn update(&self, settings: &Bound<'_, PyDict>, creates: bool) -> PyResult<Call> {
        let changes = Changes::parse(settings)?;
        Ok(self.call(async move |queue| {
            if creates
                && let Err(error) = queue.create(changes.apply_to_defaults()).await
                && error.kind() != ErrorKind::AlreadyExists
            {
                return Err(error.into());
            }
            let settings = queue.update(|it| changes.apply(it)).await?;
            let warnings = warnings::of_queue(queue.name(), &settings);
            Ok(WithWarnings(Json(settings.into_keywords()), warnings))
        })?)
    }

    fn describe(&self) -> Result<Call, Error> {
        self.call(async |queue| {
            let description = queue.describe().await?;
            let mut value = counters(&description.info);
            value["settings"] = description.settings.into_keywords();
            Ok(Json(value))
        })
    }

    fn purge(&self) -> Result<Call, Error> {
        self.call(async |queue| Ok(queue.purge().await?))
    }

    fn delete(&self) -> Result<Call, Error> {
        self.call(async |queue| Ok(queue.delete().await?))
    }
}

impl Queue {
    pub(crate) fn call<T: Output, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        operation: impl FnOnce(posthaste::Queue) -> F + Send + 'static,
    ) -> Result<Call, Error> {
        let name = Arc::clone(&self.name);
        self.connection.get().call(move |client| operation(client.queue(&*name)))
    }

    fn send_in_order<T: Output>(
        &self,
        mut messages: Vec<NewMessage>,
        output: fn(Vec<Accepted>) -> T,
    ) -> Result<Call, Error> {
        let (name, is_transient) = (Arc::clone(&self.name), self.has_transient_ids);
        let precondition = self.precondition;
        self.connection.get().spawn(move |session, reply| {
            let (queue, order) =
                (session.client.queue(&*name).provided(precondition), session.hold_later_calls());
            let queue = if is_transient { queue.with_transient_ids() } else { queue };
            async move {
                let enqueuing = async {
                    for message in &mut messages {
                        message.adapt_to(&queue).await?;
                    }
                    queue.enqueue(NewMessage::batch(messages)).await
                };
                let enqueued = enqueuing.await;
                drop(order);
                reply.send(async { Ok(output(enqueued?.await?)) }.await);
            }
        })
    }

    fn settle(
        &self,
        messages: &[PyRef<'_, Message>],
        settlement: Settlement,
        reason: String,
    ) -> Result<Call, Error> {
        let mut deliveries = Vec::with_capacity(messages.len());
        for message in messages {
            self.check_owns(message)?;
            // The worker would acknowledge the message when its handler returns.
            if message.job.is_some() && settlement != Settlement::Acknowledge {
                return Err(Error::invalid(
                    "a worker manages the lease of this message; to requeue it, raise an exception in the handler, and to reject or snooze it, raise posthaste.Reject or posthaste.Snooze",
                ));
            }
            deliveries.push((message.handle()?, settlement));
        }
        self.call(async move |queue| {
            if deliveries.is_empty() {
                return Ok(Vec::new());
            }
            let results = queue.settle(&deliveries).reason(&reason).await?;
            Ok(Vec::from_iter(results.into_iter().map(name_of)))
        })
    }

    pub(crate) fn check_owns(&self, message: &Message) -> Result<(), Error> {
        let (its, own) = (&message.queue, &self.name);
        if its == own {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the message is from queue `{its}`, not `{own}`; make the call on that queue"
        )))
    }
}

fn name_of(settled: Settled) -> &'static str {
    match settled {
        Settled::Done => "done",
        Settled::Expired => "expired",
        Settled::Gone => "gone",
    }
}

/// Leased messages, which are requeued unless Python takes them.
struct Undelivered {
    messages: Vec<Received>,
    queue: posthaste::Queue,
    runtime: tokio::runtime::Handle,
}

impl Output for Undelivered {
    fn into_python(mut self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let queue = self.queue.name().into();
        let messages =
            self.messages.drain(..).map(|it| Message::new(&queue, Source::Received(it.delivery)));
        Vec::from_iter(messages).into_py_any(py)
    }
}

impl Drop for Undelivered {
    fn drop(&mut self) {
        if !self.messages.is_empty() {
            let returns = Vec::from_iter(
                self.messages.iter().map(|it| (it.delivery.handle, Settlement::Return)),
            );
            let queue = self.queue.clone();
            // If this fails, the leases expire.
            drop(self.runtime.spawn(async move { queue.settle(&returns).await }));
        }
    }
}
