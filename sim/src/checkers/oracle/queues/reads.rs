//! What each read of the reference model returns.

use super::QueueModel;
use super::queue::{
    MessageCounts, Queue, QueueNumber, QueuedMessage, REORDER_BUFFER_LIST_CURSOR, REORDER_PREFIX,
};
use crate::history::request::Request;
use engine::ids::Position;
use queues::{
    Browsed, Description, Inquiry, Invalid, Outcome, OutcomeDetail, Query, QueueInfo, Refusal,
    Reply,
};
use std::collections::BTreeMap;

impl QueueModel {
    /// The expected reply to a read.
    ///
    /// # Panics
    /// If the model does not know the read.
    #[must_use]
    pub fn read(&self, request: &Request) -> Reply {
        match request {
            Request::Query(query) => self.query(query),
            Request::Inquiry(Inquiry::Describe { queue }) => self.describe(queue, false),
            Request::Inquiry(Inquiry::DescribeInDetail { queue }) => self.describe(queue, true),
            Request::Inquiry(Inquiry::Topics(inquiry)) => self.inquire(inquiry),
            other => panic!("the reference model does not know the read {other:?}"),
        }
    }

    /// The expected reply to a read in the compact encoding.
    #[must_use]
    pub fn query(&self, query: &Query) -> Reply {
        match query {
            Query::Get { queue, id } => {
                let queue = self.numbers.get(queue);
                let found =
                    queue.and_then(|queue| self.find(*queue, id)).map(|(queue, position)| {
                        let (queue, place) = (&self.queues[queue], self.sort_key(position));
                        to_browsed_message(queue, place, &queue.messages[&place])
                    });
                Reply::Got(found.map(Box::new))
            }
            Query::Browse { queue, after, max } => {
                self.queue(queue).map_or(Reply::Browsed(Vec::new()), |it| {
                    it.browse(*after, *max, self.delivery_bytes_target())
                })
            }
            Query::List { after, max } => {
                let shows_rooms =
                    after.as_deref().is_some_and(|after| after >= REORDER_BUFFER_LIST_CURSOR);
                let later = self.numbers.iter().filter(|(name, _)| Some(*name) > after.as_ref());
                let later =
                    later.filter(|(name, _)| shows_rooms || !name.starts_with(REORDER_PREFIX));
                Reply::Queues(later.take(*max as usize).map(|(_, it)| self.info(*it)).collect())
            }
            Query::Available { queue } => Reply::Available(self.ready_count(queue) > 0),
        }
    }

    fn queue(&self, name: &str) -> Option<&Queue> {
        Some(&self.queues[*self.numbers.get(name)?])
    }

    fn describe(&self, name: &str, is_detailed: bool) -> Reply {
        if !self.level_supports_operations()
            || is_detailed && !self.level_supports_idempotent_calls()
        {
            return Reply::Invalid(Invalid::Undecodable);
        }
        let Some(&number) = self.numbers.get(name).filter(|_| !name.starts_with(REORDER_PREFIX))
        else {
            return Outcome::Refused(Refusal::NoQueue).to_reply();
        };
        let (queue, mut it) = (&self.queues[number], Description::new(self.info(number)));
        (it.settings, it.redrives) = (queue.settings.clone(), queue.redrives.clone());
        (it.revision, it.created, it.modified) = (queue.revision, queue.created, queue.modified);
        it.is_ready = self.ready_count(name) > 0;
        let skipped = queue.skipped.iter().filter(|_| is_detailed).cloned();
        let tagged =
            queue.settings.non_default_tagged_settings().into_iter().map(OutcomeDetail::Setting);
        let usage = [OutcomeDetail::Usage { bytes: self.queue_use(number).bytes }];
        let usage = usage.into_iter().chain(tagged).filter(|_| is_detailed);
        Outcome::Described(Box::new(it)).to_reply_with_details(&Vec::from_iter(
            skipped.map(OutcomeDetail::Skipped).chain(usage),
        ))
    }

    fn info(&self, number: QueueNumber) -> QueueInfo {
        let queue = &self.queues[number];
        let MessageCounts { available, bytes, leased, delayed, .. } = queue.counts;
        let in_room = self.rooms.get(&number).map_or(0, |room| self.queues[*room].counts.delayed);
        QueueInfo {
            name: queue.name.clone(),
            available,
            leased,
            delayed: delayed + in_room,
            sent_total: queue.sent_total,
            bytes,
            dropped_total: queue.dropped_total,
            dead_lettered_total: queue.dead_lettered_total,
            retention: queue.settings.retention.clone(),
        }
    }

    /// How many receivers could lease one message each from this queue now. With limits or tenants, whether one could.
    #[must_use]
    pub fn ready_count(&self, name: &str) -> u64 {
        match self.queue(name).filter(|queue| queue.is_open()) {
            Some(queue) if queue.settings.concurrency.is_some() && queue.settings.grouped => {
                queue.ready.len().min(1) as u64
            }
            Some(queue)
                if queue.settings.concurrency.is_some() || !queue.tenants.counts.is_empty() =>
            {
                queue.next_in_turn(true).is_some().into()
            }
            Some(queue) if queue.settings.grouped => queue.ready.len() as u64,
            Some(queue) => queue.counts.available,
            None => 0,
        }
    }

    /// The lengths of the messages that are queued or dropped, or have such a copy, by the positions in their receipts.
    #[must_use]
    pub fn live_bodies(&self) -> BTreeMap<Position, u32> {
        let all = self.queues.iter().flat_map(|queue| queue.messages.values());
        all.chain(self.dropped.messages())
            .map(|it| (it.origin.map_or(it.receipt.position, |origin| origin.position), it.len))
            .collect()
    }

    /// For each copy, the position in the receipt of its publish.
    pub fn copies(&self) -> impl Iterator<Item = (Position, Position)> {
        let all = self.queues.iter().flat_map(|queue| queue.messages.values());
        let all = all.chain(self.dropped.all().map(|it| it.2));
        all.filter_map(|it| Some((it.receipt.position, it.origin?.position)))
    }

    /// Names of the queues, in order.
    pub fn queue_names(&self) -> impl Iterator<Item = &str> {
        self.numbers.keys().map(String::as_str)
    }
}

impl Queue {
    pub(super) fn browse(&self, after: Option<Position>, max: u32, bytes_target: usize) -> Reply {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (place, message) in self.messages.iter().filter(|(place, _)| Some(**place) > after) {
            bytes += message.len as usize;
            let is_full = bytes > bytes_target && !found.is_empty();
            if is_full || found.len() == max as usize {
                break;
            }
            found.push(to_browsed_message(self, *place, message));
        }
        Reply::Browsed(found)
    }
}

fn to_browsed_message(queue: &Queue, place: Position, message: &QueuedMessage) -> Browsed {
    Browsed {
        receipt: message.receipt,
        len: message.len,
        // Time in a reorder buffer does not count as a delivery attempt.
        attempts: if queue.is_room { 0 } else { message.attempts },
        unavailable_until: message.holder.held_until(),
        place,
    }
}
