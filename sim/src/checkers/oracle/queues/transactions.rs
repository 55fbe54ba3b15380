//! What a transaction does to the reference model: it is checked whole, then settles, then sends and publishes.
//!
//! A copy is a message like any other, which also names its origin. Next: `routing` for the queues that get one.

use super::commands::{encoded_len, length_prefixed_len, varint_len};
use super::job::Job;
use super::journal::MessageChange;
use super::operations::{Refused, is_extension, options_len};
use super::queue::{HoldState, QueueNumber, QueuedMessage, REORDER_PREFIX};
use super::routing::{Route, subject_of};
use super::{IdRetention, QueueModel, RememberedMessageId};
use crate::checkers::coverage::pairs::Transition;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::bounds::{COMMAND_WORK_MAX, ENTRY_WORK_MAX};
use engine::state_machine::CommandContext;
use engine::wire;
use queues::{
    Accepted, FilterChoice, Origin, Outcome, Precondition, Published, Put, Receipt, Refusal,
    SendOptions, Sent, Settled, Settlement, Transaction,
};

/// The offset in the position of a log entry's first copy.
const COPY_OFFSET_FIRST: u32 = 1 << 25;

/// The encoded size of what precedes a transaction's messages.
fn head_len(Transaction { settle, put, once, results, .. }: &Transaction) -> u32 {
    let each = settle.iter().map(|(queue, held, how)| {
        length_prefixed_len(queue.len()) + wire::encode(&(held, how)).len()
    });
    let counts = varint_len((put.len() + results.len()) as u64) + varint_len(settle.len() as u64);
    (2 + counts + each.sum::<usize>() + 1 + once.map_or(0, |call| call.0.len())) as u32
}

/// The encoded size of what follows a message: its options, and a list of tagged terms.
fn tail_len(Put { options, precondition, publish, .. }: &Put) -> u32 {
    let terms = [
        publish.as_ref().map(|choice| wire::encode(choice).len()),
        (*precondition != Precondition::None).then(|| wire::encode(precondition).len()),
        (options.priority > 0).then_some(1),
        options.ttl_millis.map(varint_len),
        publish.iter().any(|it| it.is_body_unreadable).then_some(0),
        options.track.then_some(0),
    ];
    options_len(options) + 1 + terms.into_iter().flatten().map(|len| 1 + len as u32).sum::<u32>()
}

pub(super) fn needs_level_11(it: &Transaction) -> bool {
    it.settle.iter().any(|it| matches!(it.2, Settlement::Defer { .. } | Settlement::Snooze { .. }))
        || it.put.iter().any(|it| it.options.track)
        || !it.results.is_empty()
}

impl QueueModel {
    pub(super) fn transact(
        &mut self,
        context: CommandContext,
        transaction: &Transaction,
    ) -> Result<Outcome, Refused> {
        let routes = self.check_transaction(transaction)?;
        let puts = transaction.put.iter().map(|it| encoded_len(&it.message) + tail_len(it));
        let mut offset = context.offset + head_len(transaction) + puts.sum::<u32>();
        for (at, (queue, held, how)) in (0..).zip(&transaction.settle) {
            if !transaction.put.is_empty() {
                self.note_transition(self.numbers[queue], held.position, Transition::Transacted);
            }
            assert_eq!(self.settle_one(self.numbers[queue], *held, *how), Settled::Done);
            if let Some((_, result)) = transaction.results.iter().find(|it| it.0 == at) {
                let position = Position { index: context.index, offset };
                let receipt = Receipt { position, term: context.term, stamp: self.now };
                let (len, plain) = (encoded_len(result), SendOptions::default());
                offset += len + options_len(&plain) + 2 + varint_len(at.into()) as u32;
                let name = (result.id, Some(self.numbers[queue]));
                self.store_result(
                    queue,
                    held.position,
                    QueuedMessage::new(name, receipt, len, &plain),
                );
            }
        }
        let mut offset = context.offset + head_len(transaction);
        let store = |(put, route): (&Put, Option<Route>)| {
            let position = Position { index: context.index, offset };
            let receipt = Receipt { position, term: context.term, stamp: self.now };
            offset += encoded_len(&put.message) + tail_len(put);
            let (accepted, copies) = match route {
                Some(route) => (self.publish(put, receipt, &route), route.copies.len() as u32),
                None => (self.send_with_key(&put.message, &put.options, receipt), 1),
            };
            Published::new(accepted, if accepted.sent.duplicate { 0 } else { copies })
        };
        Ok(Outcome::Committed(transaction.put.iter().zip(routes).map(store).collect()))
    }

    /// Makes all checks, and counts the work towards the entry's. Returns the route of each publish.
    fn check_transaction(&mut self, it: &Transaction) -> Result<Vec<Option<Route>>, Refused> {
        let mut resumed = Vec::new();
        for (at, (queue, held, how)) in it.settle.iter().enumerate() {
            let counts = |&queue: &QueueNumber| {
                let resumes = is_extension(*how) && !self.is_leased(queue, held.position);
                let fits = !(resumes && self.exceeds_concurrency(queue, held.position, &resumed));
                resumed.extend(resumes.then_some((queue, held.position)));
                self.lease_to_settle(queue, *held, *how).is_ok() && fits
            };
            let is_repeated = it.settle[..at].iter().any(|other| other.1.position == held.position);
            if is_repeated || !self.numbers.get(queue).is_some_and(counts) {
                return Err(Refusal::LeaseLost { ordinal: at as u32 }.into());
            }
        }
        let (mut routes, mut work) = (Vec::new(), 0);
        for (ordinal, put) in (0..).zip(&it.put) {
            let route = self.check_tenant(&put.message, put.publish.is_some()).and_then(|()| {
                match &put.publish {
                    Some(choice) => self.check_publish(put, choice).map(Some),
                    None => self.check_send(put).map(|()| None),
                }
            });
            let route =
                route.map_err(|refusal| Refused(Outcome::PutRefused { ordinal, refusal }))?;
            work += route.as_ref().map_or(0, |route| route.work);
            let expires = route.as_ref().is_some_and(|it| self.expires_during_copy_delays(put, it));
            if work > COMMAND_WORK_MAX.get() {
                engine::probes::Probe("a publish is both too much work and undeliverable")
                    .hit_if(expires);
                return Err(Refusal::TooMuchWork { max: COMMAND_WORK_MAX.get() }.into());
            }
            if expires {
                return Err(Refused(Outcome::PutRefused {
                    ordinal,
                    refusal: Refusal::ExpiresBeforeDue,
                }));
            }
            routes.push(route);
        }
        let removed = it.settle.iter().filter(|it| {
            self.has_contract() && matches!(it.2, Settlement::Acknowledge | Settlement::Remove)
        });
        let inputs =
            Vec::from_iter(removed.map(|(queue, held, _)| (self.numbers[queue], held.position)));
        self.check_outputs(it, &routes, inputs.clone())?;
        self.admit_transaction(it, &routes, &inputs, work).inspect_err(|_| {
            inputs.iter().for_each(|(queue, position)| self.message_mut(*queue, *position).excuse())
        })?;
        self.topics.entry_work += work;
        Ok(routes)
    }

    /// Refuses an output that would be gone together with the `inputs`, or with a rejected message.
    fn check_outputs(
        &self,
        it: &Transaction,
        routes: &[Option<Route>],
        mut inputs: Vec<(QueueNumber, Position)>,
    ) -> Result<(), Refused> {
        let rejected =
            it.settle.iter().filter(|it| self.keeps_dropped() && it.2 == Settlement::Reject);
        inputs.extend(rejected.map(|(queue, held, _)| (self.numbers[queue], held.position)));
        let refuse = |at: Option<usize>, refusal| {
            at.map_or(Ok(()), |at| {
                Err(Refused(Outcome::PutRefused { ordinal: at as u32, refusal }))
            })
        };
        refuse(
            it.put.iter().position(|put| self.duplicates_one_of(put, &inputs)),
            Refusal::DuplicateOfInput,
        )?;
        let too_large = it.put.iter().zip(routes).position(|(put, route)| {
            let drops = |queue| self.is_too_large(queue, encoded_len(&put.message));
            match route {
                Some(route) => self.is_lost_everywhere(put, route, drops),
                None => self.numbers.get(&put.message.to).copied().is_some_and(drops),
            }
        });
        refuse(too_large.filter(|_| self.keeps_dropped() && !inputs.is_empty()), Refusal::NoRoom)
    }

    fn is_lost_everywhere(
        &self,
        put: &Put,
        route: &Route,
        drops: impl Fn(QueueNumber) -> bool,
    ) -> bool {
        self.keeps_dropped()
            && !self.topics.by_name[&put.message.to].isolates_subscribers
            && !route.copies.is_empty()
            && route.copies.iter().all(|it| drops(it.1))
    }

    fn duplicates_one_of(&self, put: &Put, inputs: &[(QueueNumber, Position)]) -> bool {
        let earlier = || match put.publish {
            Some(_) => self.find_earlier_publish(put).map(|it| it.sent.receipt),
            None => self.find_earlier_send(&put.message, &put.options),
        };
        inputs.iter().any(|&(queue, position)| {
            let origin = self.message(queue, position).and_then(|it| it.origin);
            earlier()
                .is_some_and(|it| it.position == origin.map_or(position, |origin| origin.position))
        })
    }

    fn admit_transaction(
        &self,
        it: &Transaction,
        routes: &[Option<Route>],
        inputs: &[(QueueNumber, Position)],
        work: u64,
    ) -> Result<(), Refused> {
        let credit = self.credit(inputs, &it.put, routes);
        if self.topics.entry_work + work > ENTRY_WORK_MAX.get() {
            return Err(Refusal::Busy.into());
        }
        for (put, route) in it.put.iter().zip(routes) {
            match route {
                Some(route) => self.admit_publish(put, route, &credit)?,
                None => self.admit_message(
                    &put.message,
                    &put.options,
                    IdRetention::DedupWindow,
                    &credit,
                )?,
            }
        }
        if it.once.is_some() {
            self.admit_call(false)?;
        }
        Ok(())
    }

    fn check_send(&self, put: &Put) -> Result<(), Refusal> {
        if put.message.to.starts_with(REORDER_PREFIX) {
            return Err(Refusal::Reserved);
        }
        let queue = self.numbers.get(&put.message.to).copied();
        if put.precondition != Precondition::None {
            self.check_revision(queue.ok_or(Refusal::NoQueue)?, put.precondition)?;
        }
        self.check_grouping(queue, &put.options)?;
        self.check_deliverable(queue, &put.options)
    }

    fn check_publish(&self, put: &Put, choice: &FilterChoice) -> Result<Route, Refusal> {
        if self.check_topic(&put.message.to, put.precondition)?.filters_revision != choice.revision
        {
            return Err(Refusal::NeedsChoice);
        }
        self.check_deliverable(None, &put.options)?;
        Ok(self.route(&put.message, choice))
    }

    fn expires_during_copy_delays(&self, put: &Put, route: &Route) -> bool {
        let expires = |queue: QueueNumber| {
            let it = &self.queues[queue].settings;
            put.options.delay_millis == 0
                && it.expired_to.is_none()
                && put.options.ttl_millis.is_some_and(|ttl| ttl <= it.copy_delay_millis)
        };
        self.is_lost_everywhere(put, route, expires)
    }

    /// The earlier publish that has the key or the id of this one, if any.
    pub(super) fn find_earlier_publish(&self, put: &Put) -> Option<Accepted> {
        let (topic, id) = (self.topics.by_name[&put.message.to].queue, put.message.id);
        let by_id = |receipt| Accepted { id, sent: Sent { receipt, duplicate: true } };
        self.find_key(topic, &put.options).or_else(|| self.receipt_of_id(id, topic).map(by_id))
    }

    fn publish(&mut self, put: &Put, receipt: Receipt, route: &Route) -> Accepted {
        let Put { message, options, .. } = put;
        let topic = self.topics.by_name[&message.to].queue;
        if options.key.is_some() {
            self.key_scope(topic);
        }
        if let Some(earlier) = self.find_earlier_publish(put) {
            return earlier;
        }
        self.topics.topic_mut(&message.to).published_total += 1;
        self.store_key(topic, options, message.id, receipt);
        let name = (message.id, Some(topic));
        let known =
            RememberedMessageId { receipt, queue: topic, is_waiting: false, is_in_window: true };
        self.ids.insert(name, known);
        let original = QueuedMessage {
            tenant: self.tenant_of_new(message),
            ..QueuedMessage::new(name, receipt, encoded_len(message), options)
        };
        let due = (options.delay_millis > 0).then(|| self.now.after_millis(options.delay_millis));
        let mut owed_by = Vec::new();
        // Copies are numbered in the order of their subscriptions.
        let mut kept = route.kept.iter().copied().peekable();
        let mut missed_before = |model: &mut Self, end: u64| {
            while let Some(subscription) = kept.next_if(|it| *it < end) {
                model.keep_missed(original.clone(), subscription, due);
            }
        };
        for &(subscription, queue) in &route.copies {
            missed_before(self, subscription);
            if self.defers_copies(subscription, queue) {
                self.topics.replays.entry(subscription).or_default().owed.insert(receipt.position);
                self.journal_change(receipt.position, |_| MessageChange::Owed { queue });
                self.note_future_arrival(queue, original.len);
                owed_by.push(
                    self.topics.by_name[&self.topics.subscriptions[&subscription].topic].queue,
                );
                continue;
            }
            self.topics.count_copy(subscription, true);
            let (copy, place) = (original.clone(), receipt.position);
            let position = self.add_copy(copy, subscription, (queue, place), due);
            self.note_new_message(queue, position);
        }
        missed_before(self, u64::MAX);
        route.missed.iter().for_each(|subscription| self.topics.count_copy(*subscription, false));
        for &queue in &route.retained {
            let copy = QueuedMessage {
                subject: subject_of(message).to_owned(),
                due: due.filter(|_| self.has_contract()),
                owed_count: owed_by.iter().filter(|it| **it == queue).count() as u64,
                ..original.clone()
            };
            self.add_copy(copy, 0, (queue, receipt.position), None);
        }
        self.enter_window(name, receipt);
        Accepted { id: message.id, sent: Sent { receipt, duplicate: false } }
    }

    /// Puts a copy of a published message into a queue. `copy` still has the receipt of the publish.
    pub(super) fn add_copy(
        &mut self,
        mut copy: QueuedMessage,
        subscription: u64,
        (queue, place): (QueueNumber, Position),
        due: Option<Hlc>,
    ) -> Position {
        copy.is_undated_copy = self.keeps_dropped() && due.is_none();
        *self.topics.copies_left.entry(copy.receipt.position).or_default() += 1;
        self.ids.get_mut(&copy.name).expect("the publish has left its id").is_waiting = true;
        let position = self.number_copy(&mut copy, subscription, queue);
        let it = &self.queues[queue];
        copy.group =
            copy.group.filter(|_| it.settings.grouped || it.is_topic || self.has_contract());
        let until = due.unwrap_or(self.now.after_millis(it.settings.copy_delay_millis));
        copy.job = self.tracks_all(queue).then(|| Job::new(&it.name, None, None));
        self.letters.insert(position, place);
        self.insert(queue, place, copy);
        if until > self.now {
            self.set_holder(queue, position, HoldState::Delay { until });
        }
        position
    }

    /// Replaces the position of the publish by one of the copy's own, and returns that.
    pub(super) fn number_copy(
        &mut self,
        copy: &mut QueuedMessage,
        subscription: u64,
        queue: QueueNumber,
    ) -> Position {
        let published = copy.receipt.position;
        let made = self.topics.copies_made.entry(published.index).or_default();
        let position = Position { index: published.index, offset: COPY_OFFSET_FIRST + *made };
        *made += 1;
        let wrapped =
            self.topics.subscriptions.get(&subscription).is_some_and(|it| it.settings.wrapped);
        copy.origin = Some(Origin::new(published, subscription, wrapped));
        (copy.receipt.position, copy.sent_to) = (position, Some(queue));
        position
    }

    /// Notes that a copy has left. Returns whether it was the last of its message.
    pub(super) fn forget_copy(&mut self, origin: Origin) -> bool {
        let left = self.topics.copies_left.get_mut(&origin.position).expect("copies are counted");
        *left -= 1;
        *left == 0 && self.topics.copies_left.remove(&origin.position).is_some()
    }
}
