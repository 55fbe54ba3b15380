//! Fairness among tenants, limits on concurrency and rate, and snoozes.

use super::*;
use engine::state_machine::unstable::Capabilities;
use queues::{
    Command, FailureCause, HeldBy, Message, Overflow, Query, Rate, TENANT_HEADER, TenantLimits,
    Transaction,
};

fn of_tenant(tenant: &str, number: u64) -> Message {
    let header = (!tenant.is_empty()).then(|| (TENANT_HEADER.into(), tenant.into()));
    Message { headers: Vec::from_iter(header), ..message("q", number) }
}

fn snooze(delay_millis: u64, holds_tenant: bool) -> Settlement {
    Settlement::Snooze { delay_millis, holds_tenant }
}

impl Subject {
    /// Sends one message for each character, which is its tenant; `-` has none.
    fn send_for(&mut self, tenants: &str) {
        tenants.chars().for_each(|it| self.send_as(&it.to_string().replace('-', ""), plain()));
    }

    fn send_as(&mut self, tenant: &str, options: SendOptions) {
        let send = Action::Send(vec![(of_tenant(tenant, self.sent.len() as u64), options)]);
        let Outcome::Sent(sent) = self.act("q", send) else { panic!("refused") };
        self.sent.push(sent[0]);
    }

    fn change(&mut self, change: impl FnOnce(&mut QueueSettings)) {
        assert_eq!(self.act("q", Action::Update(settings(change))), Outcome::Done);
    }

    fn limit(&mut self, tenant: &str, limits: TenantLimits) {
        assert_eq!(self.act("q", Action::LimitTenant(tenant.into(), limits)), Outcome::Done);
    }
}

#[test]
fn tenants_take_turns_and_messages_without_one_share_a_turn() {
    let mut it = Subject::with(|_| ());
    it.send_for("--aaa-bb");
    assert_eq!(it.receive(9).0, [0, 2, 6, 1, 3, 7, 5, 4]);
}

#[test]
fn a_priority_comes_first_and_then_the_tenant_with_the_fewest_leases() {
    let mut it = Subject::with(|_| ());
    it.send_for("aaaa");
    it.receive(2);
    it.send_for("bbb");
    it.send_as("a", plain().priority(1));
    assert_eq!(it.receive(9).0, [7, 4, 5, 6, 2, 3]);
}

#[test]
fn a_limit_on_leases_holds_at_once_revokes_none_and_costs_no_attempt() {
    let mut it = Subject::with(|it| it.tenant_concurrency = Some(2));
    it.send_for("aaaa---");
    let (numbers, held, _) = it.receive(9);
    assert_eq!(numbers, [4, 0, 5, 1, 6]);
    assert!(!it.describe("q").expect("the queue").is_ready);
    it.change(|it| it.tenant_concurrency = Some(1));
    assert_eq!(it.settle(held[1], Settlement::Extend { lease_millis: LEASE }), Settled::Done);
    it.acknowledge(held[1]);
    assert!(it.receive(9).0.is_empty());
    it.acknowledge(held[3]);
    let (numbers, _, details) = it.receive(9);
    assert_eq!((numbers, details[0].delivered.attempt), (vec![2], 1));
}

#[test]
fn an_expired_lease_is_not_extended_beyond_the_limit_but_can_be_acknowledged() {
    let limits: [fn(&mut QueueSettings); 2] =
        [|it| it.tenant_concurrency = Some(1), |it| it.concurrency = Some(1)];
    for limit in limits {
        let mut it = Subject::with(|_| ());
        it.send_for("aaa");
        let held = it.receive(3).1;
        it.change(limit);
        it.queues.wait(LEASE);
        let extend = Settlement::Extend { lease_millis: LEASE };
        let (mut both, mut bytes) = (Transaction::default(), Vec::new());
        both.settle.extend(held[..2].iter().map(|held| ("q".into(), *held, extend)));
        both.encode_into(&mut bytes);
        let refused = Outcome::Refused(Refusal::LeaseLost { ordinal: 1 });
        assert_eq!(Outcome::of(&it.queues.feeder.apply(&bytes)), Some(refused));
        assert_eq!(it.settle(held[0], extend), Settled::Done);
        for how in [extend, Settlement::Hide { millis: LEASE }] {
            assert_eq!(it.settle(held[1], how), Settled::Expired);
        }
        assert_eq!(it.acknowledge(held[1]), Settled::Done);
    }
}

#[test]
fn a_rate_spaces_deliveries_outlasts_a_purge_and_grants_one_burst_after_any_pause() {
    let limits: [fn(&mut QueueSettings); 2] = [
        |it| it.tenant_rate = Some(Rate::per_second(10).burst(2)),
        |it| it.rate = Some(Rate::per_second(10).burst(2)),
    ];
    for limit in limits {
        let mut it = Subject::with(limit);
        it.send_for("aaa");
        assert_eq!(it.receive(9).0, [0, 1]);
        it.act("q", Action::Purge);
        it.send_for("aaaaa");
        // Each command takes a millisecond.
        it.queues.wait(99 - 7);
        assert!(it.receive(9).0.is_empty());
        assert_eq!(it.receive(9).0, [3]);
        it.queues.wait(86_400_000);
        assert_eq!(it.receive(9).0, [3, 4]);
    }
}

#[test]
fn a_mistaken_rate_can_be_undone_and_a_paused_tenant_resumed() {
    let mut it = Subject::with(|it| it.tenant_rate = Some(Rate::new(1, 86_400_000)));
    it.send_for("aabb");
    assert_eq!(it.receive(9).0, [0, 2]);
    it.limit("b", TenantLimits::default().concurrency(0));
    it.change(|it| it.tenant_rate = Some(Rate::per_second(10)));
    assert_eq!(it.receive(9).0, [1]);
    it.limit("b", TenantLimits::default());
    assert_eq!(it.receive(9).0, [3]);
}

#[test]
fn a_snooze_uses_up_no_delivery_and_takes_effect_once() {
    let mut it = Subject::with(|it| it.retention.max_deliveries = Some(2));
    it.send_for("a");
    let stale = it.receive(1).1[0];
    it.queues.wait(LEASE);
    for _ in 0..3 {
        let (_, held, details) = it.receive(1);
        assert_eq!(details[0].delivered.attempt, 2);
        let results = [held[0], held[0], stale].map(|held| it.settle(held, snooze(50, false)));
        assert_eq!(results, [Settled::Done, Settled::Expired, Settled::Expired]);
        it.queues.wait(49 - 3);
        assert!(it.receive(1).0.is_empty());
    }
}

#[test]
fn a_snooze_can_hold_its_tenant_or_else_its_queue_until_that_is_ended() {
    let mut it = Subject::with(|_| ());
    it.send_for("a");
    let held = it.receive(1).1[0];
    it.settle(held, snooze(5_000, true));
    it.send_for("ab-");
    let (numbers, held, _) = it.receive(9);
    assert_eq!(numbers, [3, 2]);
    it.settle(held[0], snooze(5_000, true));
    it.act("q", Action::EndSnooze(Some("a".into())));
    assert!(it.receive(9).0.is_empty());
    it.act("q", Action::EndSnooze(None));
    assert_eq!(it.receive(9).0, [1]);
}

#[test]
fn a_snoozed_message_keeps_its_age_and_its_room() {
    let mut it = Subject::with(|it| {
        (it.retention.max_age_millis, it.retention.max_messages) = (Some(1_000), Some(1));
        it.overflow = Overflow::Reject;
    });
    it.send_for("-");
    for _ in 0..2 {
        let held = it.receive(1).1[0];
        it.settle(held, snooze(600, false));
        let send = Action::Send(vec![(message("q", 9), plain())]);
        assert!(matches!(it.act("q", send), Outcome::Full(_)));
        it.queues.wait(600);
    }
    assert_eq!(it.queues.info("q").dropped_total, 1);
}

#[test]
fn a_message_that_expires_behind_a_limit_names_it() {
    let mut it = Subject::with(|it| {
        it.retention.max_age_millis = Some(50);
        (it.tenant_concurrency, it.tenant_rate) = (Some(1), Some(Rate::per_second(1)));
    });
    it.send_for("aabb");
    let held = it.receive(9).1;
    it.acknowledge(held[1]);
    it.send_for("c");
    it.queues.wait(50);
    let dropped = Inquiry::Dropped { queue: "q".into(), filter: Box::default(), max: 9 };
    it.act("q", Action::Touch);
    let Outcome::Dropped(page) = it.inquire(&dropped) else { panic!() };
    let named = [Some(HeldBy::TenantConcurrency), Some(HeldBy::TenantRate), None];
    let causes = page.messages.into_iter().map(|it| it.last_error);
    assert_eq!(Vec::from_iter(causes), named.map(|it| it.map(FailureCause::HeldBack)));
}

#[test]
fn a_grouped_queue_refuses_tenants_and_level_10_ignores_them() {
    let send = |tenant: &str| Action::Send(vec![(of_tenant(tenant, 9), plain())]);
    let mut grouped = Subject::with(|it| it.grouped = true);
    for action in [
        send("a"),
        Action::LimitTenant("a".into(), TenantLimits::default().concurrency(1)),
        Action::Update(settings(|it| (it.grouped, it.tenant_concurrency) = (true, Some(1)))),
    ] {
        assert_eq!(grouped.act("q", action), Outcome::Refused(Refusal::TenantInGroups));
    }
    assert_eq!(grouped.act("q", send(&"n".repeat(129))), Outcome::Refused(Refusal::InvalidTenant));

    let mut old = Subject::at(10, |_| ());
    old.send_for("aab");
    old.send_as(&"n".repeat(129), plain());
    let (numbers, held, _) = old.receive(9);
    assert_eq!(numbers, [0, 1, 2, 3]);
    for action in [
        Action::Settle(vec![(held[0], snooze(1, false))]),
        Action::Update(settings(|it| it.concurrency = Some(1))),
        Action::LimitTenant("a".into(), TenantLimits::default()),
        Action::EndSnooze(None),
    ] {
        assert_eq!(old.reply(&Operation::new("q", action)), Reply::Invalid(Invalid::Undecodable));
    }
}

/// `benches/tenants.rs` measures the time.
#[test]
fn behind_a_million_messages_of_one_tenant_the_next_receive_has_that_of_another() {
    for (flooder, limit) in [("flood", None), ("flood", Some(1)), ("", None)] {
        let mut it = Subject::with(|it| it.tenant_concurrency = limit);
        let feeder = &mut it.queues.feeder;
        let mut send = |tenant, numbers: std::ops::Range<u64>| {
            let messages = numbers.map(|number| of_tenant(tenant, number)).collect();
            feeder.apply(&queues::fixtures::encode(&Command::Send { messages }))
        };
        let batches = if limit.is_none() && !flooder.is_empty() { 250 } else { 5 };
        (0..batches).for_each(|at| drop(send(flooder, at * 4_000..(at + 1) * 4_000)));
        let Reply::SentOne(other) = send("other", 2_000_000..2_000_001) else { panic!() };
        feeder.machine.take_work();
        let mode = ReceiveMode::Lease { millis: LEASE };
        let receive = encoded(&Operation::new("q", Action::Receive { max: 2, mode }));
        let Some(Outcome::Received { handouts, .. }) = Outcome::of(&feeder.apply(&receive)) else {
            panic!()
        };
        assert_eq!(handouts[1].delivered.position, other.receipt.position);
        assert!(feeder.machine.take_work().units < 10);
        let watch = feeder.machine.watch(&Query::Available { queue: "q".into() }.encode());
        assert_eq!(watch == WatchOutcome::Ready, limit.is_none());
    }
}

#[test]
fn at_the_queues_rate_a_tenant_with_a_long_job_still_gets_its_turns() {
    let mut it = Subject::with(|it| it.rate = Some(Rate::new(1, 10).burst(1)));
    it.send_for("aaabbb");
    it.receive(1);
    let mut next = |pause| {
        it.queues.wait(pause);
        let (numbers, held, _) = it.receive(1);
        it.settle(held[0], Settlement::Acknowledge);
        numbers[0]
    };
    assert_eq!([next(10), next(10), next(10), next(30)], [3, 1, 4, 5]);
}

#[test]
fn a_transaction_resumes_an_expired_lease_of_each_tenant() {
    let mut it = Subject::with(|it| it.tenant_concurrency = Some(1));
    it.send_for("ab");
    let held = it.receive(9).1;
    it.queues.wait(LEASE);
    let mut both = Transaction::default();
    both.settle
        .extend(held.iter().map(|it| ("q".into(), *it, Settlement::Extend { lease_millis: 9 })));
    let mut bytes = Vec::new();
    both.encode_into(&mut bytes);
    assert_eq!(Outcome::of(&it.queues.feeder.apply(&bytes)), Some(Outcome::Committed(Vec::new())));
}

#[test]
fn a_snooze_is_named_when_its_message_expires_and_shown_after_that() {
    let mut it = Subject::with(|_| ());
    it.send_as("a", plain().ttl(std::time::Duration::from_millis(100)));
    let held = it.receive(1).1[0];
    it.settle(held, snooze(5_000, true));
    it.queues.wait(100);
    let dropped = Inquiry::Dropped { queue: "q".into(), filter: Box::default(), max: 9 };
    it.act("q", Action::Touch);
    let Outcome::Dropped(page) = it.inquire(&dropped) else { panic!() };
    assert_eq!(page.messages[0].last_error, Some(FailureCause::HeldBack(HeldBy::Snooze)));
    let Outcome::Tenants(page) =
        it.inquire(&Inquiry::Tenants { queue: "q".into(), from: "a".into(), max: 1 })
    else {
        panic!()
    };
    assert_eq!(page.tenants[0].held_back.map(|it| it.by), Some(HeldBy::TenantSnooze));
}

#[test]
fn a_queue_with_a_tenants_own_limits_cannot_become_grouped() {
    let mut it = Subject::with(|_| ());
    it.limit("a", TenantLimits::default().concurrency(0));
    let group = Action::Update(settings(|it| it.grouped = true));
    assert_eq!(it.act("q", group.clone()), Outcome::Refused(Refusal::TenantInGroups));
    it.limit("a", TenantLimits::default());
    assert_eq!(it.act("q", group), Outcome::Done);
}

#[test]
fn only_a_delivery_that_is_given_back_unstarted_is_refunded() {
    let limits: [fn(&mut QueueSettings); 2] = [
        |it| it.tenant_rate = Some(Rate::new(1, 60_000)),
        |it| it.rate = Some(Rate::new(1, 60_000)),
    ];
    for limit in limits {
        let mut it = Subject::with(limit);
        it.send_for("aaa");
        let ends = [Settlement::Return, Settlement::Defer { delay_millis: 999 }, snooze(1, false)];
        for (how, expected) in ends.into_iter().zip([0, 0, 1]) {
            let (numbers, held, _) = it.receive(9);
            assert_eq!(numbers, [expected]);
            it.settle(held[0], how);
        }
        assert!(it.receive(9).0.is_empty());
    }
}

#[test]
fn debts_and_snoozes_count_towards_their_queue_and_end_with_their_rate_or_queue() {
    let mut it = Subject::with(|it| it.tenant_rate = Some(Rate::new(1, 86_400_000)));
    let bytes = |it: &Subject| {
        let reply = it
            .queues
            .feeder
            .machine
            .query(&Inquiry::DescribeInDetail { queue: "q".into() }.encode());
        let details = Outcome::from_reply_with_details(&reply)?.1;
        details.into_iter().find_map(|it| {
            if let queues::OutcomeDetail::Usage { bytes } = it { Some(bytes) } else { None }
        })
    };
    let empty = bytes(&it).expect("a description");
    it.send_for("abc");
    let held = it.receive(9).1;
    it.settle(held[0], snooze(3_600_000, true));
    it.act("q", Action::Purge);
    assert_eq!(bytes(&it), Some(empty + 4 * 288));
    it.queues = it.queues.restored();
    assert_eq!(bytes(&it), Some(empty + 4 * 288));
    let with_all = it.queues.snapshot().len();
    it.change(|it| it.tenant_rate = Some(Rate::per_second(1)));
    it.queues.wait(1);
    assert_eq!(bytes(&it), Some(empty + 288));
    assert!(it.queues.snapshot().len() < with_all - 2 * 16);
}

#[test]
fn the_snooze_of_a_tenant_that_is_ignored_does_not_hold_the_whole_queue() {
    let mut it = Subject::with(|it| {
        it.retention = queues::Retention {
            max_deliveries: Some(1),
            dead_letter: Some("g".into()),
            ..Default::default()
        }
    });
    assert_eq!(it.act("g", Action::Update(settings(|it| it.grouped = true))), Outcome::Done);
    it.send_for("a");
    let held = it.receive(1).1[0];
    it.settle(held, Settlement::Reject);
    let held = it.queues.lease("g", 1, LEASE).0[0];
    it.act("g", Action::Settle(vec![(held, snooze(5_000, true))]));
    assert_eq!(it.inquire(&Inquiry::HeldBack { queue: "g".into() }), Outcome::HeldBack(None));
}
