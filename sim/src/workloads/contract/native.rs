//! The client library as a broker, on simulated or real nodes.

use super::broker::{AWAITED, Answer, Broker, Listed, Request, Task, is_overtaken, item_of};
use crate::support::runtime::time::{Instant, sleep};
use client::{CallError, Client, Handle, NewMessage, Queue, QueueError, Received, Topic};
use node::definitions::{Definitions, Error, PlanOptions, apply_at_start, plan, record_applied};
use queues::{
    Action, JobNote, Message, Overflow, QueueSettings, Refusal, ScheduleAction, Settled,
    TopicAction, Transaction,
};
use std::time::Duration;

/// A connected client.
#[derive(Debug)]
pub struct Native {
    /// All applications share it.
    pub client: Client,
    /// The time 0 of the history.
    pub origin: Instant,
    /// The same, in milliseconds since 1970.
    pub origin_utc_ms: u64,
}

impl Broker for Native {
    fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    fn utc_ms(&self) -> u64 {
        self.origin_utc_ms + self.now_ms()
    }

    fn sleep(&self, millis: u64) -> Task<'_> {
        Box::pin(sleep(Duration::from_millis(millis)))
    }

    fn call<'a>(&'a self, request: &'a Request) -> Task<'a, Answer> {
        Box::pin(async move {
            self.perform(request.clone()).await.unwrap_or_else(|error| match error {
                QueueError::Full(_) => Answer::Full,
                QueueError::Call(CallError::Unknown(_)) => Answer::Unknown,
                QueueError::Call(_) | QueueError::TooOld | QueueError::Aborted(Refusal::Busy) => {
                    Answer::Unavailable
                }
                _ if error.refusal().is_some_and(is_overtaken) => Answer::Unavailable,
                _ => Answer::Refused,
            })
        })
    }
}

impl Native {
    async fn perform(&self, request: Request) -> Result<Answer, QueueError> {
        let client = &self.client;
        Ok(match request {
            Request::Queue(name, action) => on_queue(client.queue(name), action).await?,
            Request::Topic(name, action) => on_topic(client.topic(name), action).await?,
            Request::Commit(Transaction { settle, put, results, .. }) => {
                let mut all = client.transaction();
                for (at, (queue, lease, how)) in (0..).zip(settle) {
                    all = match results.iter().find(|it| it.0 == at) {
                        Some((_, result)) => all.complete(&queue, Handle(lease), &*result.body),
                        None => all.settle(&queue, Handle(lease), how),
                    };
                }
                let all = put.into_iter().fold(all, |all, it| {
                    match (it.message.to.clone(), it.publish) {
                        (to, Some(_)) => all.publish_with(&to, new_message(it.message), it.options),
                        (to, None) => all.send_with(&to, new_message(it.message), it.options),
                    }
                });
                all.commit().await.map(done)?
            }
            Request::Count(name) => Answer::of_info(&client.queue(name).describe().await?.info),
            Request::Flow(name) => Answer::of_flow(&client.queue(name).flow().await?),
            Request::Dropped(name, filter) => {
                let (page, messages) = client.queue(name).dropped_page(filter, 100).await?;
                Answer::of_dropped(messages, page.rest)
            }
            Request::Discards => Answer::of_discards(&client.dropped_status().await?),
            Request::Job { queue, job, wait_ms } => {
                let found =
                    client.queue(queue).wait_for(job, Duration::from_millis(wait_ms)).await?;
                found
                    .map_or(Answer::Refused, |it| Answer::of_record(&it.info, it.result.as_deref()))
            }
            Request::Await { queue, wait_ms } => {
                let queue = client.queue(queue);
                received(queue.receive(1, AWAITED).wait(Duration::from_millis(wait_ms)).await?)
            }
            Request::EvictedJobs => Answer::Done(client.admin().evicted_jobs().await?.0),
            Request::Browse(name) => {
                let all = client.queue(name).browse(None, 4_096).await?;
                Answer::Listed(Vec::from_iter(all.into_iter().map(|it| Listed {
                    message: it.message,
                    stamp: it.receipt.stamp,
                    due: it.unavailable_until,
                })))
            }
            Request::Ticks { queue, schedule } => {
                let it = client.queue(queue).schedule(schedule).describe().await?;
                Answer::Done(it.sent_total + it.skipped_total)
            }
            Request::Timeline => client
                .timeline_status(None)
                .await
                .map_or(Answer::Unavailable, |it| Answer::Timeline(it.timeline.into())),
            Request::Replaying(name) => {
                Answer::Done(client.topic(name).describe().await?.info.replaying)
            }
            Request::Apply { file, is_start } => {
                apply(client, file, is_start).await.unwrap_or(Answer::Unknown)
            }
        })
    }
}

fn done<T>(_: T) -> Answer {
    Answer::Done(0)
}

fn received(all: Vec<Received>) -> Answer {
    let each = all.into_iter().map(|it| (item_of(&it.delivery.message), it.delivery.handle.0));
    Answer::Received(each.collect())
}

fn new_message(Message { id, from, to, headers, body, .. }: Message) -> NewMessage {
    NewMessage { id: Some(id), from, to, headers, body }
}

/// An application's size limits drop messages unless it says otherwise, as in the log.
fn with_policy(mut settings: QueueSettings) -> QueueSettings {
    if settings.overflow == Overflow::Unset {
        settings.overflow = Overflow::DropOldest;
    }
    settings
}

async fn on_queue(queue: Queue, action: Action) -> Result<Answer, QueueError> {
    match action {
        Action::Send(all) => queue
            .send_many(all.into_iter().map(|(it, options)| (new_message(it), options)).collect())
            .await
            .map(done),
        Action::Receive { max, mode } => queue.receive(max, mode).await.map(received),
        Action::LimitTenant(name, limits) => {
            queue.limit_tenant(&name, |it| *it = limits).await.map(done)
        }
        Action::EndSnooze(tenant) => queue.wake(tenant.as_deref()).await.map(done),
        Action::Settle(all) => Ok(Answer::done_if(
            queue.settle(&[(Handle(all[0].0), all[0].1)]).await? == [Settled::Done],
        )),
        Action::Create(settings) => queue.create(with_policy(*settings)).await.map(done),
        Action::Update(settings) => queue.set(with_policy(*settings)).await.map(done),
        Action::Schedule { name, action } => match (queue.schedule(name), action) {
            (it, ScheduleAction::Set(settings)) => it.set(*settings).await.map(done),
            (it, ScheduleAction::Pause) => it.pause().await.map(done),
            (it, ScheduleAction::Resume) => it.resume().await.map(done),
            (it, _) => it.delete().await.map(done),
        },
        Action::RestoreDropped { filter, places } => {
            queue.restore_dropped_step(*filter, places.len() as u32).await.map(done)
        }
        Action::DiscardDropped(filter) => queue.discard_dropped(*filter).await.map(done),
        Action::Note(lease, JobNote::Progress(text)) => {
            queue.report_progress(Handle(lease), &text).await.map(done)
        }
        Action::Cancel(job) => Ok(queue
            .cancel(job)
            .await?
            .map_or(Answer::Refused, |it| Answer::of_job(it.1.name(), None))),
        Action::Purge => queue.purge().await.map(done),
        Action::Delete => queue.delete().await.map(done),
        Action::StartRedrive { to, per_second } => {
            Ok(Answer::Done(queue.redrive(to.as_deref(), per_second).await?.id))
        }
        Action::CancelRedrive { id } => queue.cancel_redrive(id).await.map(done),
        Action::RedriveAt { id, position, to } => {
            queue.redrive_at(id, position, to.as_deref()).await.map(Answer::done_if)
        }
        Action::RemoveAt { id, position } => {
            queue.remove_at(id, position).await.map(Answer::done_if)
        }
        other => unreachable!("no application asks {other:?}"),
    }
}

async fn on_topic(topic: Topic, action: TopicAction) -> Result<Answer, QueueError> {
    match action {
        TopicAction::Create(settings) => topic.create(*settings).await.map(done),
        TopicAction::Update(new) => topic.update(|it| it.clone_from(&new)).await.map(done),
        TopicAction::Delete => topic.delete().await.map(done),
        TopicAction::Isolate(is_on) => topic.isolate_subscribers(is_on).await.map(done),
        TopicAction::Subscribe { settings, from } => {
            Ok(Answer::Done(topic.subscribe_from(*settings, from).await?.id))
        }
        TopicAction::Change { id, settings } => topic.change(id, *settings).await.map(done),
        TopicAction::Unsubscribe { id, .. } => topic.unsubscribe(id).await.map(done),
        TopicAction::Seek { id, to, purge: true, .. } => {
            topic.purge_and_seek(id, to).await.map(done)
        }
        TopicAction::Seek { id, to, .. } => topic.seek(id, to).await.map(done),
        other => unreachable!("no application asks {other:?}"),
    }
}

async fn apply(client: &Client, text: &str, is_start: bool) -> Result<Answer, Error> {
    let file = Definitions::parse(text.as_bytes()).expect("the applications' files are valid");
    if is_start {
        let startup = apply_at_start(client, "file", &file, |_| {}).await?;
        return Ok(if startup.is_unfinished { Answer::Unknown } else { Answer::Done(0) });
    }
    for change in plan(client, &file, PlanOptions::default()).await?.changes {
        change.perform(client).await?;
    }
    record_applied(client, &file).await.map(done)
}
