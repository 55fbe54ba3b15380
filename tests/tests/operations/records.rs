//! The records of jobs: what they show, what a cancellation does, and what they yield to.

use super::*;
use engine::agreement::LEVEL_DROPPED_MESSAGES;
use engine::limits::REASON_BYTES_WHEN_FULL_MAX;
use engine::limits::bound::lowered::LoweredBoundsGuard;
use engine::state_machine::unstable::Capabilities;
use queues::{
    AttemptOutcome, CompletedJobs, DropCause, DroppedFilter, JobInfo, JobNote, JobState,
    ScheduleAction, ScheduleSettings, Transaction,
};
use sim::history::Request;

impl Subject {
    fn record(&self, number: usize) -> Option<JobInfo> {
        let inquiry = Inquiry::Job { queue: "q".into(), job: self.sent[number].id.into() };
        let Outcome::Jobs(mut page) = self.inquire(&inquiry) else { panic!("no page") };
        page.jobs.pop()
    }

    fn state(&self, number: usize) -> Option<JobState> {
        self.record(number).map(|it| it.state)
    }

    fn cancel(&mut self, number: usize) -> Outcome {
        self.act("q", Action::Cancel(self.sent[number].id.into()))
    }

    fn completed(&self) -> CompletedJobs {
        let outcome = self.inquire(&Inquiry::CompletedJobs { queue: "q".into() });
        let Outcome::CompletedJobs(it) = outcome else { panic!("{outcome:?}") };
        it
    }
}

#[test]
fn a_record_shows_the_first_and_the_last_attempts_until_its_retention_ends() {
    let mut it = Subject::with(|_| {});
    it.send_each([plain().tracked(), plain().delayed(1 << 30)]);
    for _ in 0..8 {
        it.receive(1);
        it.queues.wait(LEASE);
    }
    let held = it.receive(1).1[0];
    it.acknowledge(held);
    let attempts = it.record(0).expect("it is kept").attempts;
    assert!(attempts.iter().map(|it| it.number).eq([1, 6, 7, 8, 9]));
    let outcomes = [3, 4].map(|at| attempts[at].end.expect("it ended").1);
    assert_eq!(outcomes, [AttemptOutcome::LeaseExpired, AttemptOutcome::Completed]);
    it.queues.wait(CompletedJobs::KEEP_MILLIS_DEFAULT - 1);
    assert_eq!(it.state(0), Some(JobState::Completed));
    it.queues.wait(1);
    assert_eq!((it.state(0), it.completed().evicted), (None, 0));
    assert_eq!((it.state(1), it.cancel(1)), (None, Outcome::Refused(Refusal::NoJob)));
}

#[test]
fn a_cancelled_job_completes_only_by_its_acknowledgement_and_comes_back_only_by_name() {
    let mut it = Subject::with(|it| it.keep_finished_millis = Some(1 << 30));
    it.send_each(vec![plain(); 3]);
    let held = it.receive(2).1;
    let states = [JobState::Running, JobState::Running, JobState::Cancelled];
    for (number, state) in states.into_iter().enumerate() {
        assert_eq!(it.cancel(number), Outcome::Cancelled(it.sent[number].id, state));
    }
    assert_eq!(it.settle(held[0], Settlement::Extend { lease_millis: LEASE }), Settled::Expired);
    assert_eq!(it.acknowledge(held[0]), Settled::Done);
    it.queues.wait(LEASE);
    let states = [JobState::Completed, JobState::Cancelled, JobState::Cancelled];
    assert_eq!([0, 1, 2].map(|number| it.state(number)), states.map(Some));

    let mut filter = DroppedFilter::default();
    assert_eq!(it.restore(filter).count, 0);
    filter.cause = Some(DropCause::Cancelled);
    assert_eq!((it.restore(filter).count, it.receive(9).0), (2, vec![2, 1]));
}

#[test]
fn completed_jobs_yield_to_live_and_dropped_messages() {
    let _lowered = LoweredBoundsGuard::new([("STATE_BYTES_MAX", 64 << 10)]);
    let mut it = Subject::with(|_| {});
    it.send(plain().tracked());
    it.cancel(0);
    for _ in 0..150 {
        it.send(plain().tracked());
        it.act("q", Action::Receive { max: 1, mode: ReceiveMode::Take });
    }
    it.queues.wait(1);
    let (few, Outcome::EvictedJobs(total, queues)) =
        (it.completed(), it.inquire(&Inquiry::EvictedJobs))
    else {
        panic!("no count")
    };
    assert_eq!((few.kept + total, queues), (150, vec![("q".to_owned(), few)]));
    assert_eq!([1, 150].map(|number| it.state(number)), [None, Some(JobState::Completed)]);
    it.send_each(vec![plain().tracked(); 100]);
    it.queues.wait(1);
    assert!(it.completed().kept < few.kept / 2);
    assert_eq!((it.state(0), it.status().totals.evicted), (Some(JobState::Cancelled), 0));
}

#[test]
fn the_eviction_of_a_cancelled_job_is_no_loss() {
    let _lowered = LoweredBoundsGuard::new([("STATE_BYTES_MAX", 64 << 10)]);
    let mut it = Subject::with(|_| {});
    for number in 0..20 {
        it.send(plain().tracked());
        it.cancel(number);
    }
    it.queues.wait(1);
    assert_eq!((it.state(0), it.queues.feeder.machine.recent_losses().count()), (None, 0));
}

#[test]
fn an_empty_note_erases_the_last() {
    let mut it = Subject::with(|_| {});
    it.send(plain().tracked());
    let held = it.receive(1).1[0];
    for text in ["half", ""] {
        it.act("q", Action::Note(held, JobNote::Progress(text.into())));
        it.act("q", Action::Note(held, JobNote::ResultOmitted(text.into())));
    }
    it.acknowledge(held);
    assert_eq!(it.record(0).map(|it| (it.progress, it.result_omitted)), Some((None, None)));
}

#[test]
fn retries_add_nothing_to_records_beyond_a_quota_or_a_third_of_the_state_limit() {
    for (quota, limit) in [(Some(4 << 10), 1 << 20), (None, 48 << 10)] {
        let _lowered = LoweredBoundsGuard::new([("STATE_BYTES_MAX", limit)]);
        let mut it = Subject::with(|_| {});
        it.send_each(vec![plain().tracked(); 52]);
        it.act("q", Action::Update(settings(|it| it.share_bytes = quota)));
        for _ in 0..5 {
            let (leases, reason) = (it.receive(52).1, "e".repeat(500));
            it.act("q", Action::Nack { leases, delay_millis: 0, reason });
        }
        let held = it.receive(1).1[0];
        it.settle(held, Settlement::Return);
        let attempts = it.record(0).expect("it waits").attempts;
        let found = Vec::from_iter(
            attempts.iter().map(|it| (it.number, it.error.as_ref().map(|it| it.len()))),
        );
        assert_eq!(found, [(5, Some(REASON_BYTES_WHEN_FULL_MAX))]);
    }
}

#[test]
fn a_result_may_not_use_the_reserve_of_a_full_disk() {
    let mut it = Subject::with(|_| {});
    it.send(plain().tracked());
    let mut transaction = Transaction::default();
    transaction.settle.push(("q".into(), it.receive(1).1[0], Settlement::Acknowledge));
    let frees = |all: &Transaction| {
        it.queues.feeder.machine.frees(&Request::Transaction(all.clone()).encode())
    };
    assert!(frees(&transaction));
    transaction.results.push((0, message("q", 9)));
    assert!(!frees(&transaction));
}

#[test]
fn only_a_discard_by_its_id_erases_a_finished_job() {
    let mut it = Subject::with(|_| {});
    it.send_each(vec![plain().tracked(); 2]);
    let held = it.receive(1).1[0];
    it.acknowledge(held);
    it.cancel(1);
    for number in 0..2 {
        let (id, mut filter) = (it.sent[number].id, DroppedFilter::default());
        let removal = queues::Command::Delete { queue: "q".into(), ids: vec![id] };
        assert_eq!(it.queues.apply(&removal), Reply::Deleted(vec![false]));
        filter.id = Some(id);
        for (up_to, is_kept) in [(Some(held.position), true), (None, false)] {
            filter.up_to = up_to;
            it.act("q", Action::DiscardDropped(filter.into()));
            assert_eq!(it.state(number).is_some(), is_kept);
        }
    }
}

#[test]
fn a_cluster_at_level_10_takes_no_job() {
    let mut it = Subject::at(LEVEL_DROPPED_MESSAGES, |_| {});
    let mut schedule = ScheduleSettings::new("@daily");
    schedule.track = true;
    for action in [
        Action::Send(vec![(message("q", 1), plain().tracked())]),
        Action::Update(settings(|it| it.keep_finished_millis = Some(1))),
        Action::Schedule { name: "s".into(), action: ScheduleAction::Set(schedule.into()) },
        Action::Cancel(message("q", 1).id.into()),
    ] {
        assert_eq!(it.reply(&Operation::new("q", action)), Reply::Invalid(Invalid::Undecodable));
    }
}
