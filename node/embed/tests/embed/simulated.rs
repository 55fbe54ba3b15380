//! Typed machines on clusters with faults.

use crate::{Change, Sum};
use embed::{ListCommand, ListQuery, MapCommand, MapQuery, ReplicatedList, ReplicatedMap, Typed};
use sim::state_machine::{Operation, Simulation, each_seed};
use std::ops::Bound::Unbounded;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn a_map_is_equal_on_all_nodes_through_faults() {
    type Map = Typed<ReplicatedMap<u64, String>>;
    each_seed(0..30, |seed| {
        Simulation::from_seed(seed, |_| Map::default()).run(|stream| {
            let (key, value) = (stream.between(0, 3), stream.below(100).to_string());
            let ttl_millis = stream.one_in(2).then(|| stream.between(1, 2_000));
            Operation::Command(Map::encode_command(&match stream.below(4) {
                0 => MapCommand::Insert { key, value, ttl_millis },
                1 => MapCommand::CompareAndSet { key, revision: None, value, ttl_millis },
                2 => MapCommand::Remove { key },
                _ => {
                    return Operation::Query(Map::encode_query(&MapQuery::Range {
                        start: Unbounded,
                        end: Unbounded,
                        max: 9,
                    }));
                }
            }))
        })
    });
}

#[test]
fn a_list_is_equal_on_all_nodes_through_faults() {
    type List = Typed<ReplicatedList<u64>>;
    each_seed(0..10, |seed| {
        Simulation::from_seed(seed, |_| List::default()).run(|stream| match stream.below(3) {
            0 => Operation::Command(List::encode_command(&ListCommand::PushBack(
                stream.between(0, 9),
            ))),
            1 => Operation::Command(List::encode_command(&ListCommand::PopFront)),
            _ => Operation::Query(List::encode_query(&ListQuery::Len)),
        })
    });
}

#[test]
fn a_second_version_is_agreed_and_kept_through_faults() {
    static HAS_DOUBLED: AtomicBool = AtomicBool::new(false);
    each_seed(0..30, |seed| {
        // One addition, so a sum above 1 has been doubled.
        let mut changes = [Change::Add(1)].into_iter();
        Simulation::from_seed(seed, |_| Typed::<Sum<2>>::default())
            .invariant(|sum| _ = HAS_DOUBLED.fetch_or(sum.state().0 > 1, Ordering::Relaxed))
            .run(|_| {
                Operation::Command(Typed::<Sum<2>>::encode_command(
                    &changes.next().unwrap_or(Change::Double),
                ))
            })
    });
    assert!(HAS_DOUBLED.load(Ordering::Relaxed));
}
