//! The workload `locks`: nodes take turns with a lock, and write under its protection.

use super::clients::{Map, Value, pause};
use super::service::{Leaders, New, Old, UNPOISONED, operate, serve};
use embed::{Handle, Operation};
use sim::app::{Host, Simulation};
use sim::outcome::Outcome;
use sim::scenario::Scenario;
use sim::trace::Trace;
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

pub(super) fn run(scenario: &Scenario, trace: Trace) -> Outcome {
    let (leaders, turns) = (Leaders::default(), Arc::<Mutex<Turns>>::default());
    let of_nodes = turns.clone();
    let simulation = Simulation::service_in(scenario.clone(), move |host| {
        let (leaders, turns) = (leaders.clone(), of_nodes.clone());
        async move {
            if host.is_upgraded() {
                serve(&host, &leaders, async |node| take_turns::<New>(&host, node, &turns).await)
                    .await
            } else {
                serve(&host, &leaders, async |node| take_turns::<Old>(&host, node, &turns).await)
                    .await
            }
        }
    });
    let has_clock_faults = simulation.has_clock_faults();
    simulation.run_traced(trace, async move |cluster| {
        operate::<Map<New>>(&cluster).await;
        let holders = || turns.lock().expect(UNPOISONED).tokens.len();
        let before = holders();
        while holders() < before + 2 {
            sleep(Duration::from_millis(100)).await;
        }
        let Turns { believed, writes, .. } = &*turns.lock().expect(UNPOISONED);
        if !writes.values().is_sorted() {
            return Err(format!("an earlier holder has written; tokens by revision: {writes:?}"));
        }
        if !has_clock_faults && !believed.is_sorted() {
            return Err(format!("two have held the lock at once; tokens by time: {believed:?}"));
        }
        Ok(())
    })
}

/// What the holders of a lock have done.
#[derive(Default)]
struct Turns {
    tokens: HashSet<u64>,
    /// The tokens of those who believed to hold the lock, in the order of time.
    believed: Vec<u64>,
    /// The token of each guarded write, by its revision.
    writes: BTreeMap<u64, u64>,
}

async fn take_turns<V: Value>(host: &Host, map: &Handle<Map<V>>, turns: &Mutex<Turns>) {
    let mut stream = host.stream("turns");
    loop {
        pause(&mut stream, 300).await;
        let Ok(lock) = map
            .lock(0, host.number().into(), Duration::from_millis(stream.between(100, 1_500)))
            .await
        else {
            continue;
        };
        let token = lock.token();
        assert!(
            turns.lock().expect(UNPOISONED).tokens.insert(token),
            "token {token} was issued twice"
        );
        // It goes on after losing the lock, as a paused process would.
        while !stream.one_in(5) {
            let leased = |key| Operation::PutLeased(key, token.into(), lock.id());
            let step = lock
                .transaction()
                .then(Operation::Get(1))
                .then(Operation::Get(2))
                .then(leased(1))
                .then(leased(2));
            if let Ok(outcome) = map.commit(step).await
                && outcome.succeeded
            {
                assert!(
                    outcome.entries.iter().flatten().all(|it| it.lease == Some(token)),
                    "a key has outlived its lease"
                );
                turns.lock().expect(UNPOISONED).writes.insert(outcome.revision, token);
            }
            pause(&mut stream, 200).await;
            turns.lock().expect(UNPOISONED).believed.extend(lock.is_held().then_some(token));
        }
        if stream.one_in(2) {
            drop(lock.unlock().await);
        }
    }
}
