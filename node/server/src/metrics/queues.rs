//! The metrics of queues and topics: their values in one scrape, their names and their help texts.

use super::encoding::{Metric, describe, encode_labelled, write_value};
use super::watches::Watches;
use engine::replica::Replica;
use engine::time::Now;
use prometheus_client::encoding::DescriptorEncoder;
use queues::{DroppedStatus, LossCause, QueueFlow, Queues, Summary, TopicInfo, TopicRouting};
use std::collections::BTreeSet;
use std::fmt;

/// Only this many queues, and as many topics, the first by name, get their own metrics: a scraper stores each series for weeks.
const QUEUES_MAX: usize = 1_000;
/// A scrape runs on the node's loop, and so looks for the fullest queues among at most this many subscriptions.
const SUBSCRIPTIONS_SEARCHED_MAX: u64 = 20_000;

/// The queues and topics in one scrape.
#[derive(Debug)]
pub(super) struct QueuesSample {
    pub(super) message_count: u64,
    pub(super) queue_count: u64,
    pub(super) topic_count: u64,
    queues: Vec<(String, [Metric; QUEUE_METRICS])>,
    /// Each topic with the number of messages in its fullest queue.
    topics: Vec<(TopicInfo, Option<u64>, TopicRouting)>,
    /// The balance of each of `queues`, from cluster level 9 on.
    flows: Vec<Option<QueueFlow>>,
    losses: Vec<(LossCause, u64)>,
    evictions: Vec<(String, u64)>,
    /// `None` below cluster level 10.
    dropped: Option<DroppedStatus>,
    pub(super) has_unapplied_definitions: bool,
    pub(super) blocked_schedules: u64,
    /// Until then counters are left out: they are below their values before the restart, which would look like a reset.
    has_replayed_log: bool,
}

const QUEUE_METRICS: usize = 19;

#[rustfmt::skip] // As the tables below.
const TIME_ZONE_DATA: (&str, &str) = ("posthaste_time_zone_data_info", "always 1; its label is the version of the built-in time zone database");
#[rustfmt::skip] // As the tables below.
const REMOVED: (&str, &str) = ("posthaste_queue_removed_total", "messages that left the queue, by the label `cause`");
#[rustfmt::skip] // As the tables below.
const UNDELIVERED: (&str, &str) = ("posthaste_undelivered_total", "messages of all queues and topics that were dropped, missed or unroutable, by the label `cause`");
#[rustfmt::skip] // As the tables below.
const RESTORABLE: (&str, &str) = ("posthaste_queue_restorable_messages", "dropped messages that the queue keeps; only for the 256 queues that keep most, and absent if 0");
#[rustfmt::skip] // As the tables below.
const EVICTED: (&str, &str) = ("posthaste_queue_evicted_messages", "dropped messages that the queue has lost to a budget; only for the 16 queues that lost one last, and for an hour after that");
const EVICTED_SHOWN_MILLIS: u64 = 60 * 60 * 1_000;

/// What a scrape knows of a queue besides its [`Summary`].
struct QueueDetails {
    state_bytes: u64,
    share_bytes: Option<u64>,
    oldest_age_millis: u64,
    waiting_receivers: u64,
    takes_dead_letters: bool,
    entered_and_held: Option<(u64, u64)>,
}

impl QueuesSample {
    pub(super) fn of(now: Now, replica: &Replica<Queues>, watches: &Watches) -> Self {
        let (machine, now_millis) = (replica.machine(), utc_millis(now, replica));
        let summaries = Vec::from_iter(machine.summaries(None).take(QUEUES_MAX));
        let dead_letter_queues: BTreeSet<&str> =
            summaries.iter().filter_map(|it| it.retention.dead_letter.as_deref()).collect();
        let flows = Vec::from_iter(summaries.iter().map(|it| machine.flow(it.name)));
        let queues = summaries.iter().zip(&flows).map(|(queue, flow)| {
            let (state_bytes, share_bytes) = machine.state_bytes_of(queue.name).unwrap_or_default();
            let oldest_millis = queue.oldest.map(|stamp| replica.timeline().utc(stamp).millis());
            let details = QueueDetails {
                state_bytes,
                share_bytes,
                oldest_age_millis: oldest_millis.map_or(0, |then| now_millis.saturating_sub(then)),
                waiting_receivers: watches.count(queue.name),
                takes_dead_letters: dead_letter_queues.contains(queue.name),
                entered_and_held: flow.as_ref().map(|it| (it.entered, it.held)),
            };
            (queue.name.to_owned(), queue_metrics(queue, &details))
        });
        let mut searched = 0;
        let topics = machine.topics(None).take(QUEUES_MAX).map(|topic| {
            searched += topic.subscriptions;
            let fullest = (searched <= SUBSCRIPTIONS_SEARCHED_MAX)
                .then(|| machine.fullest_queue_len(&topic.name));
            let routing = machine.routing(&topic.name).unwrap_or_default();
            (topic, fullest, routing)
        });
        let evictions = machine.recent_losses().filter(|it| {
            it.cause == LossCause::Evicted && now_millis < it.last.millis() + EVICTED_SHOWN_MILLIS
        });
        Self {
            message_count: machine.message_count(),
            queue_count: machine.queue_count(),
            topic_count: machine.topic_count(),
            queues: queues.collect(),
            topics: topics.collect(),
            flows,
            losses: machine.loss_totals().collect(),
            evictions: evictions.map(|it| (it.name.clone(), it.count)).collect(),
            dropped: machine.dropped_status(),
            has_unapplied_definitions: machine.has_unapplied_definitions(),
            blocked_schedules: machine.blocked_schedules().len() as u64,
            has_replayed_log: replica.has_replayed_log(),
        }
    }

    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (mut metric, kind) = describe(encoder, TIME_ZONE_DATA.0, TIME_ZONE_DATA.1)?;
        let version = [("version", queues::bundled_time_zone_version())];
        write_value(&mut metric.encode_family(&version)?, kind, 1)?;
        let known = |(name, help, value): Metric| {
            (name, help, value.filter(|_| self.has_replayed_log || !name.ends_with("_total")))
        };
        encode_labelled(
            encoder,
            "queue",
            self.queues.iter().map(|(name, all)| (name, all.map(known))),
        )?;
        encode_labelled(
            encoder,
            "topic",
            self.topics.iter().map(|it| (&it.0.name, topic_metrics(it).map(known))),
        )?;
        for (name, help, value) in self.dropped.iter().flat_map(dropped_metrics).map(known) {
            let Some(value) = value else { continue };
            let (mut metric, kind) = describe(encoder, name, help)?;
            write_value(&mut metric, kind, value)?;
        }
        let keeping = self.dropped.iter().flat_map(|it| &it.queues);
        encode_labelled(
            encoder,
            "queue",
            keeping.map(|(name, count)| (name, [(RESTORABLE.0, RESTORABLE.1, Some(*count))])),
        )?;
        let evictions = self.evictions.iter();
        encode_labelled(
            encoder,
            "queue",
            evictions.map(|(name, count)| (name, [(EVICTED.0, EVICTED.1, Some(*count))])),
        )?;
        if self.has_replayed_log { self.encode_causes(encoder) } else { Ok(()) }
    }

    fn encode_causes(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (mut metric, kind) = describe(encoder, REMOVED.0, REMOVED.1)?;
        for ((name, _), flow) in self.queues.iter().zip(&self.flows) {
            for (cause, count) in flow.iter().flat_map(|it| &it.removed) {
                write_value(
                    &mut metric
                        .encode_family(&[("queue", name.as_str()), ("cause", cause.name())])?,
                    kind,
                    *count,
                )?;
            }
        }
        let (mut metric, kind) = describe(encoder, UNDELIVERED.0, UNDELIVERED.1)?;
        self.losses.iter().try_for_each(|(cause, count)| {
            write_value(&mut metric.encode_family(&[("cause", cause.name())])?, kind, *count)
        })
    }
}

/// The time up to which ages count. The last stamp alone would not do: an idle cluster seldom writes an entry.
fn utc_millis(now: Now, replica: &Replica<Queues>) -> u64 {
    let time = replica.cluster_time(now).map_or(now.wall, |time| time.claim.middle());
    time.as_millis().max(replica.timeline().utc(replica.raft().last_stamp()).millis())
}

#[rustfmt::skip] // A table: a metric a line.
fn queue_metrics(queue: &Summary<'_>, details: &QueueDetails) -> [Metric; QUEUE_METRICS] {
    [
        ("posthaste_queue_available_messages", "messages that are available for delivery", Some(queue.available)),
        ("posthaste_queue_available_bytes", "size of the available messages", Some(queue.bytes)),
        ("posthaste_queue_leased_messages", "messages under a lease", Some(queue.leased)),
        ("posthaste_queue_delayed_messages", "messages that are delayed by a send or a nack", Some(queue.delayed)),
        ("posthaste_queue_sent_total", "messages that have entered the queue, including dead letters", Some(queue.sent_total)),
        ("posthaste_queue_entered_total", "messages that the queue ever accepted; equals the held and the removed together", details.entered_and_held.map(|it| it.0)),
        ("posthaste_queue_held_messages", "messages that are available, leased or delayed", details.entered_and_held.map(|it| it.1)),
        ("posthaste_queue_dropped_total", "messages that were dropped because the queue exceeded its limits", Some(queue.dropped_total)),
        ("posthaste_queue_dead_lettered_total", "messages that were moved to a dead-letter queue", Some(queue.dead_lettered_total)),
        ("posthaste_queue_delivered_total", "deliveries to consumers, including redeliveries", Some(queue.delivered_total)),
        ("posthaste_queue_acknowledged_total", "messages that were acknowledged, or taken without a lease", Some(queue.acknowledged_total)),
        ("posthaste_queue_expired_leases_total", "leases that expired before they were settled", Some(queue.expired_leases_total)),
        ("posthaste_queue_oldest_message_age_seconds", "age of the oldest available message; 0 if there is none", Some(details.oldest_age_millis / 1_000)),
        ("posthaste_queue_waiting_receivers", "on the leader: waiting consumers; one user's long polls over HTTP count as one for each node", Some(details.waiting_receivers)),
        ("posthaste_queue_blocked_groups", "groups that deliver nothing because their first message is leased or delayed", Some(queue.blocked_groups)),
        ("posthaste_queue_is_paused", "1 if deliveries are paused", Some(queue.paused.into())),
        ("posthaste_queue_takes_dead_letters", "1 if it is the dead-letter queue of a queue that has metrics", Some(details.takes_dead_letters.into())),
        ("posthaste_queue_state_bytes", "memory used by the queue's messages, keys and settings", Some(details.state_bytes)),
        ("posthaste_queue_share_bytes", "the queue's memory quota, at which it rejects sends", details.share_bytes),
    ]
}

#[rustfmt::skip] // As above.
fn topic_metrics((topic, fullest, routing): &(TopicInfo, Option<u64>, TopicRouting)) -> [Metric; 10] {
    [
        ("posthaste_topic_subscriptions", "subscriptions of the topic", Some(topic.subscriptions)),
        ("posthaste_topic_replaying_subscriptions", "subscriptions that are replaying", Some(topic.replaying)),
        ("posthaste_topic_published_total", "messages that were ever published to the topic", Some(topic.published_total)),
        ("posthaste_topic_copies_total", "copies made by the topic's subscriptions", Some(topic.copies_total)),
        ("posthaste_topic_missed_total", "copies that had no destination queue, or were dropped before they could be replayed", Some(topic.missed_total)),
        ("posthaste_topic_unroutable_total", "published messages that no subscription matched", Some(routing.unroutable_total)),
        ("posthaste_topic_fallback_total", "copies that went to a fallback queue", Some(routing.fallback_total)),
        ("posthaste_topic_retained_messages", "messages that the topic retains for replay", Some(topic.retained)),
        ("posthaste_topic_retained_bytes", "size of the retained messages", Some(topic.retained_bytes)),
        ("posthaste_topic_fullest_queue_messages", "the largest backlog among the subscribed queues", *fullest),
    ]
}

#[rustfmt::skip] // As above.
fn dropped_metrics(it: &DroppedStatus) -> [Metric; 8] {
    [
        ("posthaste_dropped_kept_messages", "dropped messages that can be restored", Some(it.kept)),
        ("posthaste_dropped_disk_bytes", "size of the dropped messages that are kept", Some(it.disk_bytes)),
        ("posthaste_dropped_memory_bytes", "memory used by the dropped messages that are kept", Some(it.memory_bytes)),
        ("posthaste_dropped_memory_budget_bytes", "memory that dropped messages may use now", Some(it.memory_bytes_max)),
        ("posthaste_dropped_restored_total", "dropped messages that were restored", Some(it.totals.restored)),
        ("posthaste_dropped_deleted_total", "dropped messages that a discard, a purge or a queue's deletion removed", Some(it.totals.deleted)),
        ("posthaste_dropped_expired_total", "dropped messages that were discarded at the end of their retention", Some(it.totals.expired)),
        ("posthaste_dropped_evicted_total", "dropped messages that were discarded early, for the budget of memory or disk", Some(it.totals.evicted)),
    ]
}
