//! Valid histories, each paired with a corrupted variant that must fail. Times are in milliseconds.

use super::super::history::*;
use super::check;
use crate::checkers::oracle::Rule;
use std::collections::BTreeMap;

const ANSWERED: AttemptResult = AttemptResult::Answered { status: 200, closes: false };
const NUMBERED_INVOCATION: Option<Invocation> = Some(Invocation { id: 7, is_numbered: true });

/// Builds a test history for a fault-free cluster of three nodes that have reported ready.
struct Run {
    history: History,
    conditions: FaultSummary,
    queue: TestQueue,
}

/// An HTTP request to node 1 that takes 10 ms.
fn attempt(at_ms: u64, end: AttemptResult) -> Attempt {
    let (began_us, ended_us) = (at_ms * 1_000, at_ms * 1_000 + 10_000);
    let written_us = Some(began_us);
    Attempt { node: 1, connected_us: 0, began_us, written_us, ended_us, closed_us: ended_us, end }
}

fn delivery(body: u64, queue: TestQueue, receive_count: u64) -> Delivery {
    let content = Content { body, customer: 0, group: (queue == TestQueue::Fifo).then_some(0) };
    Delivery { id: format!("id {body}"), content, handle: String::new(), receive_count }
}

impl Call {
    /// Adds an earlier attempt that the client abandoned by disconnecting.
    fn after_hang_up(&mut self, at_ms: u64) -> &mut Self {
        self.attempts.insert(0, attempt(at_ms, AttemptResult::GaveUp));
        self
    }

    fn with_invocation(&mut self, invocation: Option<Invocation>) -> &mut Self {
        self.invocation = invocation;
        self
    }
}

impl Run {
    fn on(queue: TestQueue) -> Self {
        let limits = Limits { receives_max: 2, age_us: 2 * SECOND_US };
        let probes = vec![ReadinessProbe { node: 1, began_us: 0, ended_us: 0, is_ready: true }];
        let conditions = FaultSummary {
            slowness_us: 0,
            setting_changes_us: BTreeMap::new(),
            nodes: 3,
            calm_until_us: NEVER_US,
            steady_until_us: 0,
            time_known_us: 0,
            are_clocks_sound: true,
            outages_us: Vec::new(),
            has_greedy_caller: false,
            stops: Vec::new(),
        };
        let mut run =
            Self { history: History { limits, calls: Vec::new(), probes }, conditions, queue };
        run.call(0, Action::CreateQueue, Reply::Done);
        run
    }

    fn call(&mut self, at_ms: u64, action: Action, reply: Reply) -> &mut Call {
        let (number, queue) = (self.history.calls.len(), self.queue);
        let (attempts, reply) = (vec![attempt(at_ms, ANSWERED)], Some(reply));
        self.history.calls.push(Call { number, queue, action, invocation: None, attempts, reply });
        &mut self.history.calls[number]
    }

    fn send(&mut self, at_ms: u64, body: u64, delay_s: u64) -> &mut Call {
        let Delivery { id, content, .. } = delivery(body, self.queue, 0);
        self.call(at_ms, Action::Send(vec![SendEntry { content, delay_s }]), Reply::Sent(vec![id]))
    }

    /// A receive with a visibility timeout of 2 s.
    fn receive(&mut self, at_ms: u64, got: &[Delivery]) -> &mut Call {
        let action = Action::Receive { max: 10, visibility_s: 2, wait_s: 0 };
        self.call(at_ms, action, Reply::Received(got.to_vec()))
    }

    fn deliver(&mut self, at_ms: u64, body: u64, count: u64) -> &mut Call {
        self.receive(at_ms, &[delivery(body, self.queue, count)])
    }

    fn settle(&mut self, at_ms: u64, body: u64, settlement: Settlement) -> &mut Call {
        let action = Action::Settle(settlement, vec![delivery(body, self.queue, 0)]);
        self.call(at_ms, action, Reply::Settled(vec![true]))
    }

    /// Adds calls that receive a message and then delete it.
    fn consume(&mut self, at_ms: u64, body: u64, count: u64) {
        self.deliver(at_ms, body, count);
        self.settle(at_ms + 20, body, Settlement::Delete);
    }

    fn describe(&mut self, at_ms: u64, available: u64, attribute: Option<u64>) {
        let description = QueueDescription { available, in_flight: 0, delayed: 0, attribute };
        self.call(at_ms, Action::Describe, Reply::Described(description));
    }

    fn probe(&mut self, at_ms: u64, is_ready: bool) {
        let at_us = at_ms * 1_000;
        self.history.probes.push(ReadinessProbe {
            node: 1,
            began_us: at_us,
            ended_us: at_us,
            is_ready,
        });
    }

    /// Adds a call whose only attempt ends with `end`.
    fn fail(&mut self, at_ms: u64, took_ms: u64, end: AttemptResult) {
        let call = self.call(at_ms, Action::Describe, Reply::Done);
        call.reply = None;
        call.attempts[0] = Attempt { ended_us: (at_ms + took_ms) * 1_000, ..attempt(at_ms, end) };
    }

    fn stop(&mut self, at_ms: u64) {
        self.conditions.stops.push(GracefulShutdown {
            node: 1,
            asked_us: at_ms * 1_000,
            restarted_us: NEVER_US,
        });
    }
}

/// Asserts that the history that `story` builds is valid if its flag is false, and violates `rule` if it is true.
#[track_caller]
fn assert_detects(queue: TestQueue, rule: Rule, story: impl Fn(&mut Run, bool)) {
    let [right, doctored] = [false, true].map(|is_doctored| {
        let mut run = Run::on(queue);
        story(&mut run, is_doctored);
        check(&run.history, &run.conditions)
    });
    assert_eq!(right, Ok(()));
    assert_eq!(doctored.map_err(|violation| violation.rule), Err(rule));
}

#[test]
fn an_acknowledged_message_must_be_delivered() {
    assert_detects(TestQueue::Standard, Rule::Conservation, |run, is_doctored| {
        run.send(100, 1, 0);
        if !is_doctored {
            run.consume(200, 1, 1);
        }
    });
}

#[test]
fn a_purge_removes_no_message_sent_after_its_response() {
    for invocation in [NUMBERED_INVOCATION, None] {
        assert_detects(TestQueue::Purged, Rule::NoLateEffect, |run, is_doctored| {
            run.call(500, Action::Purge, Reply::Done)
                .after_hang_up(100)
                .with_invocation(invocation);
            run.send(if is_doctored { 600 } else { 300 }, 1, 0);
        });
    }
}

#[test]
fn a_purge_without_an_invocation_id_may_apply_until_its_disconnect_is_seen() {
    assert_detects(TestQueue::Purged, Rule::NoLateEffect, |run, is_doctored| {
        let purge = run.call(500, Action::Purge, Reply::Done).after_hang_up(100);
        purge.with_invocation(NUMBERED_INVOCATION.filter(|_| is_doctored)).attempts[0].closed_us =
            SECOND_US;
        run.send(600, 1, 0);
    });
}

#[test]
fn a_purge_leaves_nothing_that_was_stored_before() {
    assert_detects(TestQueue::Purged, Rule::Linearizability, |run, is_doctored| {
        run.send(if is_doctored { 100 } else { 200 }, 1, 0);
        run.call(200, Action::Purge, Reply::Done);
        run.consume(300, 1, 1);
    });
}

#[test]
fn a_queue_deletion_does_not_affect_a_recreated_queue() {
    assert_detects(TestQueue::Recreated, Rule::NoLateEffect, |run, is_doctored| {
        run.call(500, Action::DeleteQueue, Reply::Done).after_hang_up(100);
        run.call(600, Action::CreateQueue, Reply::Done);
        run.call(if is_doctored { 700 } else { 550 }, Action::Describe, Reply::NoQueue);
    });
}

#[test]
fn a_delayed_attempt_does_not_revert_an_attribute() {
    assert_detects(TestQueue::Standard, Rule::NoLateEffect, |run, is_doctored| {
        let set = run.call(500, Action::SetAttribute(1), Reply::Done).after_hang_up(100);
        set.with_invocation(NUMBERED_INVOCATION.filter(|_| is_doctored));
        run.call(600, Action::SetAttribute(2), Reply::Done);
        run.describe(700, 0, Some(1));
    });
}

#[test]
fn equal_sends_with_one_invocation_id_merge_only_if_one_was_retried() {
    assert_detects(TestQueue::Standard, Rule::DistinctCalls, |run, is_doctored| {
        run.send(100, 1, 0).with_invocation(NUMBERED_INVOCATION);
        let second = run.send(300, 1, 0).with_invocation(NUMBERED_INVOCATION);
        if !is_doctored {
            second.after_hang_up(200);
        }
        run.consume(400, 1, 1);
    });
}

#[test]
fn sends_with_different_attributes_never_merge() {
    assert_detects(TestQueue::Standard, Rule::DistinctCalls, |run, is_doctored| {
        run.send(100, 1, 0).with_invocation(NUMBERED_INVOCATION);
        let second = run.send(300, 1, 0).with_invocation(NUMBERED_INVOCATION).after_hang_up(200);
        if let Action::Send(entries) = &mut second.action {
            entries[0].content.customer = is_doctored.into();
        }
        run.consume(400, 1, 1);
    });
}

#[test]
fn a_call_is_refused_as_a_duplicate_only_if_an_identical_call_exists() {
    assert_detects(TestQueue::Purged, Rule::DistinctCalls, |run, is_doctored| {
        run.call(100, Action::Purge, Reply::Done)
            .with_invocation(NUMBERED_INVOCATION.filter(|_| !is_doctored));
        run.call(200, Action::Purge, Reply::Refused).with_invocation(NUMBERED_INVOCATION);
    });
}

#[test]
fn a_retried_send_is_stored_twice_only_without_an_id_or_after_a_delayed_disconnect() {
    for (invocation, closed_us) in [(None, 110_000), (NUMBERED_INVOCATION, SECOND_US)] {
        assert_detects(TestQueue::Standard, Rule::ExactlyOnce, |run, is_doctored| {
            let send = run.send(200, 1, 0).after_hang_up(100).with_invocation(NUMBERED_INVOCATION);
            if !is_doctored {
                send.with_invocation(invocation).attempts[0].closed_us = closed_us;
            }
            run.consume(300, 1, 1);
            let copy = Delivery { id: "copy".to_owned(), ..delivery(1, run.queue, 1) };
            run.receive(400, std::slice::from_ref(&copy));
            run.call(
                500,
                Action::Settle(Settlement::Delete, vec![copy]),
                Reply::Settled(vec![true]),
            );
        });
    }
}

#[test]
fn only_sent_messages_are_delivered() {
    assert_detects(TestQueue::Standard, Rule::Integrity, |run, is_doctored| {
        run.send(if is_doctored { 300 } else { 100 }, 1, 0);
        run.consume(200, 1, 1);
    });
}

#[test]
fn a_delayed_message_becomes_available_before_it_expires() {
    assert_detects(TestQueue::Aging, Rule::Conservation, |run, is_doctored| {
        run.send(100, 1, 4);
        run.receive(if is_doctored { 5_000 } else { 6_500 }, &[]);
    });
}

#[test]
fn a_nacked_message_becomes_available_before_it_expires() {
    assert_detects(TestQueue::Aging, Rule::Conservation, |run, is_doctored| {
        run.send(100, 1, 0);
        run.deliver(200, 1, 1);
        run.settle(300, 1, Settlement::Nack { delay_s: 4 });
        run.describe(if is_doctored { 5_000 } else { 6_500 }, 0, None);
    });
}

#[test]
fn message_counts_have_lower_and_upper_bounds() {
    for wrong in [0, 2] {
        assert_detects(TestQueue::Standard, Rule::Counts, |run, is_doctored| {
            run.send(100, 1, 0);
            run.describe(200, if is_doctored { wrong } else { 1 }, None);
            run.consume(300, 1, 1);
        });
    }
}

#[test]
fn a_receive_gets_available_messages_unless_an_unanswered_receive_leased_them() {
    assert_detects(TestQueue::Standard, Rule::Visibility, |run, is_doctored| {
        run.send(100, 1, 0);
        let receive = run.receive(300, &[]);
        if !is_doctored {
            receive.after_hang_up(200);
        }
        run.consume(4_000, 1, 1);
    });
}

#[test]
fn a_message_is_hidden_for_its_delay_its_timeout_and_an_extension() {
    for early in 0..3 {
        assert_detects(TestQueue::Standard, Rule::Visibility, |run, is_doctored| {
            let at_ms =
                |step, at_ms| if is_doctored && step == early { at_ms - 1_000 } else { at_ms };
            run.send(100, 1, 2);
            run.deliver(at_ms(0, 2_100), 1, 1);
            run.deliver(at_ms(1, 4_100), 1, 2);
            run.settle(4_200, 1, Settlement::ChangeVisibility { timeout_s: 5 });
            run.consume(at_ms(2, 9_200), 1, 3);
        });
    }
}

#[test]
fn a_deleted_message_stays_gone() {
    assert_detects(TestQueue::Standard, Rule::Linearizability, |run, is_doctored| {
        run.send(100, 1, 0);
        run.consume(200, 1, 1);
        if is_doctored {
            run.consume(3_000, 1, 2);
        }
    });
}

#[test]
fn a_receive_that_hung_up_before_a_send_does_not_count_as_its_delivery() {
    assert_detects(TestQueue::Standard, Rule::Counts, |run, is_doctored| {
        run.send(500, 1, 0);
        run.deliver(3_000, 1, 2).after_hang_up(if is_doctored { 100 } else { 600 });
        run.settle(3_100, 1, Settlement::Delete);
    });
}

#[test]
fn a_message_is_dead_lettered_only_after_its_maximum_deliveries() {
    assert_detects(TestQueue::Redriven, Rule::Counts, |run, is_doctored| {
        run.send(100, 1, 0);
        run.deliver(200, 1, 1);
        if !is_doctored {
            run.deliver(2_200, 1, 2);
        }
        run.queue = TestQueue::DeadLetters;
        run.call(20, Action::CreateQueue, Reply::Done);
        run.consume(5_000, 1, 1);
    });
}

#[test]
fn a_fifo_group_delivers_in_order() {
    assert_detects(TestQueue::Fifo, Rule::QueueOrder, |run, is_doctored| {
        run.send(100, 1, 0);
        run.send(200, 2, 0);
        run.consume(if is_doctored { 500 } else { 300 }, 1, 1);
        run.consume(400, 2, 1);
    });
}

#[test]
fn a_graceful_shutdown_answers_requests_sent_before_it_stopped_accepting() {
    assert_detects(TestQueue::Standard, Rule::OrderlyStop, |run, is_doctored| {
        run.stop(1_000);
        run.fail(if is_doctored { 900 } else { 4_000 }, 200, AttemptResult::Broken);
    });
}

#[test]
fn a_node_that_stops_says_so_to_balancers_and_callers() {
    assert_detects(TestQueue::Standard, Rule::OrderlyStop, |run, is_doctored| {
        run.stop(1_000);
        run.probe(1_100, is_doctored);
    });
    assert_detects(TestQueue::Standard, Rule::OrderlyStop, |run, is_doctored| {
        run.stop(1_000);
        run.receive(1_100, &[]).attempts[0].end =
            AttemptResult::Answered { status: 200, closes: !is_doctored };
    });
}

#[test]
fn a_node_that_is_cut_off_does_not_go_on_saying_ready() {
    assert_detects(TestQueue::Standard, Rule::ReadyServes, |run, is_doctored| {
        (run.conditions.calm_until_us, run.conditions.steady_until_us) = (50_000, NEVER_US);
        run.fail(100, 5_000, AttemptResult::GaveUp);
        run.probe(3_000, is_doctored);
    });
}

#[test]
fn only_a_concurrent_change_of_settings_gives_a_call_its_round_trips_again() {
    for (change_us, limit_ms) in [(1_000_000..1_100_000, 2_000), (0..400_000, 1_500)] {
        assert_detects(TestQueue::Standard, Rule::ReadyServes, |run, is_doctored| {
            run.conditions.slowness_us = 500_000;
            run.conditions.setting_changes_us.insert(9, change_us.clone());
            run.fail(1_000, limit_ms + u64::from(is_doctored), AttemptResult::GaveUp);
        });
    }
}

#[test]
fn an_overloading_client_does_not_delay_other_clients() {
    assert_detects(TestQueue::Standard, Rule::Isolation, |run, is_doctored| {
        run.conditions.has_greedy_caller = true;
        run.fail(100, if is_doctored { 1_200 } else { 300 }, AttemptResult::GaveUp);
    });
}

impl Run {
    /// A topic whose queues take everything, the customer 0, and the customer 1.
    fn subscribe_all(&mut self) {
        for (subscriber, customer) in Subscriber::ALL.into_iter().zip([None, Some(0), Some(1)]) {
            let subscribe = Action::Topic(TopicAction::Subscribe { customer });
            self.call(20, subscribe, Reply::Subscribed(String::new())).queue =
                TestQueue::Subscriber(subscriber);
        }
    }

    /// Publishes for the customer 0.
    fn publish(&mut self, at_ms: u64) -> &mut Call {
        let Delivery { id, content, .. } = delivery(1, self.queue, 0);
        self.call(at_ms, Action::Topic(TopicAction::Publish(vec![content])), Reply::Sent(vec![id]))
    }

    fn copy_to(&mut self, subscriber: Subscriber, id: &str) {
        let copy = Delivery { id: id.to_owned(), ..delivery(1, self.queue, 1) };
        self.receive(9_000, &[copy]).queue = TestQueue::Subscriber(subscriber);
    }
}

const EVERYTHING: TestQueue = TestQueue::Subscriber(Subscriber::Everything);

#[test]
fn a_publish_without_an_answer_reaches_all_matching_queues_or_none() {
    assert_detects(EVERYTHING, Rule::Conservation, |run, is_doctored| {
        run.subscribe_all();
        run.publish(100).reply = None;
        if is_doctored {
            run.copy_to(Subscriber::Everything, "a");
        }
    });
}

#[test]
fn a_publish_is_stored_twice_only_without_an_invocation_id() {
    assert_detects(EVERYTHING, Rule::ExactlyOnce, |run, is_doctored| {
        run.subscribe_all();
        run.publish(200)
            .after_hang_up(100)
            .with_invocation(NUMBERED_INVOCATION.filter(|_| is_doctored));
        for (everything, steady) in [("a", "b"), ("c", "d")] {
            run.copy_to(Subscriber::Everything, everything);
            run.copy_to(Subscriber::Steady, steady);
        }
    });
}

#[test]
fn a_filter_policy_counts_only_from_its_change_on() {
    assert_detects(EVERYTHING, Rule::Integrity, |run, is_doctored| {
        run.subscribe_all();
        run.publish(200);
        let change =
            Action::Topic(TopicAction::SetFilter { subscription_arn: String::new(), customer: 0 });
        run.call(if is_doctored { 220 } else { 205 }, change, Reply::Done).queue =
            TestQueue::Subscriber(Subscriber::Changing);
        Subscriber::ALL
            .into_iter()
            .zip(["a", "b", "c"])
            .for_each(|(queue, id)| run.copy_to(queue, id));
    });
}
