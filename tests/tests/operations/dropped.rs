//! Dropped messages: what is kept, for how long, and how it comes back.

use super::*;
use engine::limits::DEDUP_WINDOW_MILLIS_DEFAULT;
use engine::limits::bound::lowered::LoweredBoundsGuard;
use engine::state_machine::unstable::LeaderCommands;
use queues::{
    DropCause, DroppedFilter, DroppedInfo, DroppedProgress, DroppedStatus, KeepDropped, SeekTo,
    TrimDropped,
};
use std::time::Duration;

const DAY: u64 = 86_400_000;

impl Subject {
    /// A queue that holds one message, and has evicted `count`.
    fn with_dropped(count: usize) -> Self {
        let mut it = Self::with(|it| it.retention.max_messages = Some(1));
        it.send_each(vec![plain(); count + 1]);
        it
    }

    pub(super) fn dropped(&self, queue: &str) -> Vec<DroppedInfo> {
        let inquiry = Inquiry::Dropped { queue: queue.into(), filter: Box::default(), max: 256 };
        let Outcome::Dropped(page) = self.inquire(&inquiry) else { panic!("no page") };
        page.messages
    }

    pub(super) fn status(&self) -> DroppedStatus {
        self.queues.feeder.machine.dropped_status().expect("level 10")
    }

    pub(super) fn restore(&mut self, filter: DroppedFilter) -> DroppedProgress {
        let outcome =
            self.act("q", Action::RestoreDropped { filter: filter.into(), places: vec![0; 100] });
        let Outcome::DroppedProgress(progress) = outcome else { panic!("{outcome:?}") };
        *progress
    }

    fn flood(&mut self, count: u64) {
        self.act("flood", Action::Create(settings(|it| it.retention.max_messages = Some(1))));
        self.queues.send_all("flood", 0..count + 1);
        self.queues.wait(1);
    }
}

#[test]
fn each_rule_keeps_what_it_drops() {
    for &cause in
        DropCause::ALL.iter().filter(|it| !matches!(it, DropCause::Missed | DropCause::Cancelled))
    {
        let mut it = Subject::with(|it| match cause {
            DropCause::SizeLimit => it.retention.max_bytes = Some(1),
            DropCause::MaxAge => it.retention.max_age_millis = Some(LEASE),
            DropCause::IdleQueue => it.abandon_after_millis = Some(LEASE),
            _ => it.retention.max_deliveries = Some(1),
        });
        let sent = it.send(plain().priority(7).ttl(Duration::from_secs(5)));
        let reason =
            matches!(cause, DropCause::MaxDeliveries | DropCause::Rejected).then_some("broken");
        if let Some(reason) = reason.map(String::from) {
            let leases = it.receive(1).1;
            it.act(
                "q",
                if cause == DropCause::Rejected {
                    Action::Reject { leases, reason }
                } else {
                    Action::Nack { leases, delay_millis: 0, reason }
                },
            );
        }
        [1_000, 5_000].into_iter().for_each(|millis| it.queues.wait(millis));
        it.act("q", Action::Create(Box::default()));
        let [kept] = &it.dropped("q")[..] else { panic!("{cause:?}") };
        assert_eq!(
            (kept.id, kept.receipt, kept.cause, kept.priority),
            (sent.id, sent.sent.receipt, cause, 7)
        );
        assert_eq!(
            (kept.last_error.as_ref().and_then(|it| it.reason()), kept.attempts),
            (reason, reason.is_some().into())
        );
        assert_eq!([(); 2].map(|()| it.restore(DroppedFilter::default()).count), [1, 0]);
        assert_eq!(it.receive(9).2[0].delivered.attempt, 1);
    }
}

#[test]
fn a_restore_waits_for_room_and_leaves_what_is_dropped_meanwhile() {
    let mut it = Subject::with_dropped(3);
    let (mut progress, mut received) = (it.restore(DroppedFilter::default()), Vec::new());
    while let Some(rest) = progress.rest {
        assert!(progress.is_blocked);
        let (numbers, held, _) = it.receive(9);
        received.extend(numbers);
        it.settle(held[0], Settlement::Reject);
        progress = it.restore(rest);
    }
    assert_eq!((received, it.receive(9).0, it.dropped("q").len()), (vec![3, 0, 1], vec![2], 3));
}

#[test]
fn a_restored_message_waits_for_the_rest_of_its_delay() {
    let mut it = Subject::with(|it| it.retention.max_bytes = Some(1));
    it.send_each(vec![plain().delayed(DAY), plain().delayed(LEASE)]);
    it.queues.wait(DAY / 2);
    it.act("q", Action::Update(Box::default()));
    assert_eq!(it.restore(DroppedFilter::default()).count, 2);
    let (numbers, held, _) = it.receive(9);
    it.settle(held[0], Settlement::Acknowledge);
    it.queues.wait(DAY / 2 - 100);
    assert_eq!((numbers, it.receive(9).0), (vec![1], vec![]));
    it.queues.wait(100);
    assert_eq!(it.receive(9).0, [0]);
}

#[test]
fn a_dropped_message_holds_its_id_only_for_the_window() {
    let mut it = Subject::with_dropped(1);
    it.subscribe("q", SeekTo::Now);
    it.publish(0..2, &plain());
    let stores = |it: &mut Subject| {
        let Outcome::Committed(all) = it.publish(0..1, &plain()) else { panic!("refused") };
        [!all[0].accepted.sent.duplicate, it.stores("q", 0, plain())]
    };
    assert_eq!(stores(&mut it), [false; 2]);
    it.queues.wait(DEDUP_WINDOW_MILLIS_DEFAULT);
    assert_eq!([stores(&mut it), stores(&mut it)], [[true; 2], [false; 2]]);
    it.act("q", Action::Update(Box::default()));
    assert_eq!((it.restore(DroppedFilter::default()).count, it.held_after(1, "q")), (5, 6));
}

#[test]
fn retention_is_three_days_unless_the_queue_or_the_cluster_changes_it() {
    let mut it = Subject::with_dropped(2);
    it.queues.wait(3 * DAY - 100);
    assert_eq!(it.status().kept, 2);
    it.queues.wait(100);
    assert_eq!((it.status().kept, it.status().totals.expired), (0, 2));

    let mut it = Subject::with_dropped(2);
    it.flood(5);
    it.act("q", Action::Update(settings(|it| it.keep_dropped_millis = Some(9 * DAY))));
    it.submit(|out| KeepDropped(0).encode_into(out));
    it.queues.send("flood", 99);
    assert_eq!((it.status().queues, it.status().totals.expired), (vec![("q".into(), 2)], 6));
    it.queues.wait(8 * DAY);
    assert_eq!(it.status().kept, 2);
    it.act("q", Action::Update(settings(|it| it.keep_dropped_millis = Some(0))));
    it.queues.wait(1);
    assert_eq!(it.status().kept, 0);
}

#[test]
fn explicit_commands_remove_dropped_messages() {
    for action in [Action::Purge, Action::Delete, Action::DiscardDropped(Box::default())] {
        let mut it = Subject::with_dropped(3);
        it.act("q", action);
        assert_eq!((it.status().kept, it.status().totals.deleted), (0, 3));
    }
}

#[test]
fn the_queue_that_keeps_most_yields_to_live_messages_and_to_the_disk() {
    let _bounds = LoweredBoundsGuard::new([("STATE_BYTES_MAX", 1 << 20)]);
    let mut it = Subject::with_dropped(10);
    it.flood(2_000);
    let status = it.status();
    assert!((127 << 10..=128 << 10).contains(&status.memory_bytes), "{status:?}");

    let (feeder, mut command) = (&mut it.queues.feeder, Vec::new());
    TrimDropped(status.disk_bytes / 2).encode_into(&mut command);
    feeder.machine.apply_command(feeder.context, &command).expect("it decodes");
    it.act("q", Action::Touch);
    assert!(it.status().disk_bytes <= status.disk_bytes / 2);

    (0..3).for_each(|at| it.queues.send_all("live", at * 4_000..(at + 1) * 4_000));
    assert_eq!(it.held_after(1, "live"), 12_000);
    let status = it.status();
    assert!(status.memory_bytes <= 16 << 10, "{status:?}");
    assert_eq!((it.dropped("q").len(), status.kept + status.totals.evicted), (10, 2_010));
}

#[test]
fn a_queue_that_is_created_again_does_not_shorten_the_retention_of_the_old_one() {
    let mut it = Subject::with(|it| {
        (it.keep_dropped_millis, it.abandon_after_millis) = (Some(30 * DAY), Some(LEASE));
    });
    it.send_each(vec![plain(); 10]);
    it.queues.wait(4 * DAY);
    assert_eq!(it.describe("q"), None);
    it.act("q", Action::Create(settings(|it| it.retention.max_bytes = Some(1))));
    it.send(plain());
    it.queues.wait(DAY);
    assert_eq!(it.dropped("q").len(), 11);
}

#[test]
fn an_eviction_is_a_loss_of_its_queue() {
    let mut it = Subject::with_dropped(5);
    let mut trim = Vec::new();
    TrimDropped(0).encode_into(&mut trim);
    let feeder = &mut it.queues.feeder;
    feeder.machine.apply_command(feeder.context, &trim).expect("it decodes");
    it.queues.wait(1);
    let restored = it.queues.restored();
    let mut losses = restored.feeder.machine.recent_losses();
    let loss = losses.find(|it| it.cause == queues::LossCause::Evicted).expect("a loss");
    assert_eq!((loss.name.as_str(), loss.count), ("q", 5));
}

#[test]
fn a_restored_or_discarded_message_is_no_recent_loss_from_level_11_on() {
    for (level, expected) in [(10, [vec![2], vec![2]]), (11, [vec![1], vec![]])] {
        let mut it = Subject::at(level, |_| ());
        it.send_each([plain(), plain()]);
        let leases = it.receive(2).1;
        it.act("q", Action::Reject { leases, reason: "malformed".into() });
        let restore = Action::RestoreDropped { filter: Box::default(), places: vec![0] };
        let found = [restore, Action::DiscardDropped(Box::default())].map(|action| {
            it.act("q", action);
            Vec::from_iter(it.queues.feeder.machine.recent_losses().map(|it| it.count))
        });
        assert_eq!(found, expected);
        assert_eq!(it.queues.feeder.machine.loss_totals().map(|it| it.1).sum::<u64>(), 2);
    }
}
