//! What a cluster remembers of the parts of definitions files.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::limits::{DEFINED_PARTS_MAX, Limits, PARTS_PER_REQUEST_MAX};
use engine::state_machine::StateMachine;
use queues::{Inquiry, Invalid, Outcome, Part, PartOwner, PartsRecord, Queues, Reply, Target};
use tests::queues::CheckedQueues;

#[test]
fn parts_need_level_10_survive_a_snapshot_and_displace_only_their_own_kind() {
    let of_queue =
        |it: usize| Part::new(PartOwner::Target(Target::Queue("q".into())), it.to_string());
    let record = |parts: &[Part]| {
        PartsRecord::new(u32::MAX, parts.iter().map(|it| (it.clone(), 7)).collect()).encode()
    };
    let first = [Part::new(PartOwner::Cluster, "user"), of_queue(0)];
    let mut queues = CheckedQueues::new(Limits::default());
    queues.agree_on(9);
    assert_eq!(queues.feeder.apply(&record(&first)), Reply::Invalid(Invalid::Undecodable));
    queues.agree();
    let others = Vec::from_iter((1..=DEFINED_PARTS_MAX).map(of_queue));
    assert!(queues.feeder.machine.validate(&record(&others)).is_err());
    for some in [&first[..]].into_iter().chain(others.chunks(PARTS_PER_REQUEST_MAX)) {
        assert_eq!(Outcome::of(&queues.feeder.apply(&record(some))), Some(Outcome::Done));
    }
    let mut restored = Queues::new(&Limits::default());
    restored.restore(&queues.snapshot()).unwrap();
    let inquiry = Inquiry::DefinedParts([&first, &others[..1]].concat());
    let outcome = Outcome::of(&restored.query(&inquiry.encode())).unwrap();
    let Outcome::DefinedParts(found) = outcome else { panic!("{outcome:?}") };
    assert_eq!(
        Vec::from_iter(found.iter().map(|it| it.map(|it| it.digest))),
        [Some(7), None, Some(7)]
    );
}
