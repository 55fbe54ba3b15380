//! Correct machines on clusters with faults.

use crate::store::{Command, Store};
use crate::{Change, Sum};
use embed::{
    Caller, Error, ListCommand, ListQuery, MapCommand, MapQuery, MapReply, OnDisk, Refusal,
    ReplicatedList, ReplicatedMap, simulate,
};
use std::cell::Cell;
use std::ops::Bound::Unbounded;
use std::rc::Rc;
use std::time::Duration;

/// The seeds of each test, a tenth of them in an unoptimised build, or as many as `SEEDS` says, from `FIRST_SEED` on.
pub(crate) fn seeds(count: u64) -> std::ops::Range<u64> {
    let count = if cfg!(debug_assertions) { count.div_ceil(10) } else { count };
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    number("FIRST_SEED", 0)..number("FIRST_SEED", 0) + number("SEEDS", count)
}

#[test]
fn a_lock_in_a_map_has_one_holder_and_ends_without_traffic() {
    type Map = ReplicatedMap<u64, u64>;
    let lock = async |caller: Caller<Map>| {
        let (key, value, ttl_millis) = (caller.below(3), caller.id(), Some(1 + caller.below(500)));
        let set = MapCommand::CompareAndSet { key, revision: None, value, ttl_millis };
        let MapReply::Written(revision) = caller.command(set).await? else { return Ok(()) };
        caller.sleep(Duration::from_millis(caller.below(50))).await;
        if let MapReply::Found(Some(entry)) = caller.query(MapQuery::Get { key }).await? {
            assert!(entry.revision > revision || entry.value == value);
        }
        caller.query(MapQuery::Range { start: Unbounded, end: Unbounded, max: 9 }).await?;
        caller
            .command(MapCommand::CompareAndRemove { key, revision: revision + caller.below(2) })
            .await
            .map(drop)
    };
    simulate().clients(3, lock).seeds(seeds(40));
}

#[test]
fn a_list_is_equal_on_all_nodes() {
    let shift = async |caller: Caller<ReplicatedList<u64>>| {
        caller
            .command(
                [ListCommand::PushBack(caller.id()), ListCommand::PopFront]
                    [caller.below(2) as usize]
                    .clone(),
            )
            .await?;
        caller.query(ListQuery::Len).await.map(drop)
    };
    simulate().clients(2, shift).seeds(seeds(10));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_newer_command_is_refused_until_all_members_are_upgraded() {
    let counts = Rc::new([Cell::new(0), Cell::new(0)]);
    let counted = counts.clone();
    let double = async move |caller: Caller<Sum<2>>| {
        caller.command(Change::Add(1)).await?;
        let doubled = caller.command(Change::Double).await;
        let count = &counted[usize::from(matches!(
            doubled,
            Err(Error::Refused(Refusal::Version { needed: 2, agreed: 1 }))
        ))];
        count.set(count.get() + 1);
        Ok(())
    };
    simulate().clients(2, double).upgraded_from::<Sum<1>>().seeds(seeds(30));
    assert!(counts.iter().all(|count| count.get() > 100), "taken and refused: {counts:?}");
}

pub(crate) async fn edit<D: embed::DiskMachine<Command = Command, Query = String>>(
    caller: Caller<OnDisk<D>>,
) -> Result<(), Error> {
    let key = caller.below(6).to_string();
    let command = if caller.below(3) == 0 {
        Command::Remove(key.clone())
    } else {
        Command::Put(key.clone(), caller.below(100).to_string())
    };
    caller.command(command).await?;
    caller.query(key).await.map(drop)
}

#[test]
fn a_store_in_redb_survives_power_failures() {
    simulate().clients(2, edit::<Store>).seeds(seeds(20));
}

/// A client that adds about one in a whole run, and a count of the runs in which the sum reaches three.
fn rare_sums() -> (embed::Simulation<Sum<1>>, Rc<Cell<u32>>) {
    let count = Rc::new(Cell::new(0));
    let counted = count.clone();
    let add = async move |caller: Caller<Sum<1>>| {
        if caller.below(40) == 0 && caller.command(Change::Add(1)).await? == 3 {
            counted.update(|it| it + 1);
        }
        Ok(())
    };
    (simulate().clients(1, add).sometimes("three", |it| it.0 == 3), count)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_search_returns_to_a_named_state_more_often_than_seeds_do() {
    // Both begin with a seed that reaches the state, because a search needs luck for that too.
    let reaches_three = |seed: &u64| {
        let (simulation, count) = rare_sums();
        simulation.seeds(*seed..seed + 1);
        count.get() > 0
    };
    let first = (0..1_000).find(reaches_three).unwrap();
    let [(swept, by_seeds), (explored, by_search)] = [rare_sums(), rare_sums()];
    swept.seeds(first..first + 100);
    explored.explore(first..first + 100);
    assert!(by_search.get() > 2 * by_seeds.get(), "{by_search:?} against {by_seeds:?}");
}

#[test]
#[should_panic(expected = "\"a hundred\"]")]
fn a_search_fails_with_the_states_that_it_has_not_reached() {
    rare_sums().0.sometimes("a hundred", |it| it.0 == 100).explore(0..3);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_failure_of_a_mutated_case_replays_from_its_printed_name() {
    // A third of the runs are plain seeds, so the first failure of a search need not be a mutated case.
    for first in (0..20_000).step_by(2_000) {
        let search = || {
            rare_sums()
                .0
                .sometimes("four", |it| it.0 == 4)
                .invariant(|it| assert!(it.0 < 5))
                .explore(first..first + 2_000)
        };
        let report = *std::panic::catch_unwind(search).unwrap_err().downcast::<String>().unwrap();
        if std::env::var_os("POSTHASTE_SEED").is_some() {
            // This is the replay below, and the panic has printed its report.
            return;
        }
        let (story, last) = report.split_once("to run it again").expect(&report);
        let name = last.split(['=', ' ']).rev().nth(2).unwrap();
        if name.contains('.') {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["mutated_case_replays", "--include-ignored", "--nocapture"])
                .env("POSTHASTE_SEED", name)
                .output()
                .unwrap();
            assert!(String::from_utf8_lossy(&output.stderr).contains(story), "{output:?}");
            return;
        }
    }
    panic!("none of ten searches failed on a mutated case");
}
