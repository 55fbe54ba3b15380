//! User applications on simulated clusters: correct and faulty versions of the example order service, and the check
//! that a run depends only on its seed. The modules test the library's worker. Requires the feature `sim`.
#![cfg(feature = "sim")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cancellation;
mod queue_api;
#[path = "../../sim/examples/order_service/service.rs"]
mod service;
mod tasks;
mod worker;
mod worker_faults;

use client::compact::{CompactCalls, ReceiveOptions};
use client::{NewMessage, Withdrawal};
use service::{DedupStrategy, Payments, run_billing_service, run_order_test};
use sim::app::{Cluster, Simulation, each_seed, find_failure};
use sim::outcome::{Outcome, Verdict};
use sim::scenario::Scenario;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

fn order_service(seed: u64, care: DedupStrategy) -> Outcome {
    let payments = Payments::default();
    let ledger = payments.clone();
    Simulation::from_seed(seed)
        .program("billing", move |cluster| run_billing_service(cluster, payments.clone(), care))
        .run(move |cluster| run_order_test(cluster, ledger))
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn an_order_service_that_gives_the_id_charges_nobody_twice() {
    each_seed(0..20, |seed| order_service(seed, DedupStrategy::GivesTheId));
}

#[test]
fn an_order_service_that_only_remembers_is_found_to_charge_twice() {
    let found = find_failure(0..20, |seed| order_service(seed, DedupStrategy::Remembers));
    let (_, verdict) = found.expect("one of these seeds kills billing at the wrong moment");
    let is_repeated = |times| verdict.to_string().contains(&format!("was charged {times} times"));
    assert!((2..10).any(is_repeated), "{verdict}");
}

async fn send_and_receive(cluster: Cluster) -> Result<(), String> {
    let client = cluster.connect().await;
    client
        .queue("q")
        .send(NewMessage::default().body("a"), Default::default())
        .await
        .map_err(|error| error.to_string())?;
    let found = client.queue("q").receive_compact(ReceiveOptions::default()).await;
    if found.is_ok_and(|found| found.len() == 1) { Ok(()) } else { Err("nothing came".to_owned()) }
}

#[test]
fn nothing_fails_on_a_calm_cluster() {
    each_seed(0..3, |seed| Simulation::calm(seed).run(send_and_receive));
}

#[test]
fn a_new_cluster_with_a_member_down_has_every_feature() {
    let text = "seed = 2000000000\nnodes = 3\nfaults_ms = 8000\nhealing_ms = 20000\nfaults = [\
                { at_ms = 50, fault = 'kill', node = 3 }, { at_ms = 7000, fault = 'restart', node = 3 }]";
    let outcome = Simulation::of(Scenario::parse(text).unwrap()).run(async move |cluster| {
        let (client, start) = (cluster.connect().await, madsim_tokio::time::Instant::now());
        // Only feature level 11 knows this call.
        client.admin().overdue_limits().await.map_err(|error| error.to_string())?;
        if start.elapsed() < Duration::from_secs(3) { Ok(()) } else { Err("it waited".to_owned()) }
    });
    assert!(outcome.verdict.is_ok(), "{}", outcome.verdict);
}

/// Receives with a timeout of about 3 ms, so that most receives are cancelled midway.
async fn receive_now_and_then(cluster: Cluster) -> Result<(), String> {
    const COUNT: usize = 100;
    let (sender, client) = (cluster.connect().await, cluster.connect().await);
    let sending = madsim_tokio::spawn(async move {
        for number in 0..COUNT {
            madsim_tokio::time::sleep(Duration::from_millis(7)).await;
            sender
                .queue("q")
                .send(NewMessage::default().body(number.to_string()), Default::default())
                .await
                .expect("all is calm");
        }
    });
    let mut found = Vec::new();
    while found.len() < COUNT {
        let options = ReceiveOptions { wait: Duration::from_secs(5), ..ReceiveOptions::default() };
        let queue = client.queue("q");
        let receiving = queue.receive_compact(options);
        let pause = Duration::from_micros(2_900 + 37 * (found.len() as u64 % 11));
        if let Ok(received) = madsim_tokio::time::timeout(pause, receiving).await {
            found.extend(received.map_err(|error| error.to_string())?);
        }
        if cluster.elapsed() > Duration::from_secs(20) {
            return Err(format!("{} of {COUNT} came: the others were dropped", found.len()));
        }
    }
    sending.await.map_err(|error| error.to_string())
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_receive_that_is_dropped_takes_no_message_with_it() {
    each_seed(0..3, |seed| Simulation::calm(seed).run(receive_now_and_then));
}

/// The HTTP listener keeps a request's memory charged this way when its caller hangs up.
#[test]
fn a_large_command_keeps_its_guard_after_a_cancellation_until_it_is_answered() {
    async fn cancel_a_send(cluster: Cluster) -> Result<(), String> {
        let client = cluster.connect().await;
        client.queue("q").send(NewMessage::default(), Default::default()).await.unwrap();
        let (guard, token) = (Arc::new(()), Withdrawal::default());
        token.hold(guard.clone());
        let queue = client.with_cancellation(&token).queue("q");
        let sending = madsim_tokio::spawn(async move {
            queue.send(NewMessage::default().body(vec![0; 100_000]), Default::default()).await
        });
        madsim_tokio::time::sleep(Duration::from_millis(1)).await;
        token.withdraw();
        drop(token);
        assert!(sending.await.unwrap().is_err());
        assert_eq!(Arc::strong_count(&guard), 2);
        madsim_tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(Arc::strong_count(&guard), 1);
        Ok(())
    }
    each_seed(0..3, |seed| Simulation::calm(seed).run(cancel_a_send));
}

#[test]
fn a_story_that_does_not_come_to_its_end_is_told_from_one_that_does() {
    let simulation = Simulation::calm(1).limit(Duration::from_secs(3));
    let outcome = simulation.run(|_| std::future::pending::<Result<(), String>>());
    let Verdict::Liveness(violation) = outcome.verdict else { panic!("{outcome:?}") };
    assert!(violation.explanation.contains("the story has not come to its end"), "{violation}");
}

#[test]
fn an_assertion_that_fails_in_a_program_is_the_verdict() {
    let simulation =
        Simulation::calm(1).program("broken", |_| async { panic!("two and two is five") });
    let outcome = simulation.run(send_and_receive);
    let Verdict::Crash { message } = outcome.verdict else { panic!("{outcome:?}") };
    assert!(message.contains("two and two is five"), "{message}");
}

#[test]
#[should_panic(expected = "ran differently the second time")]
fn an_application_that_depends_on_more_than_its_seed_is_noticed() {
    let runs = AtomicU64::new(0);
    each_seed(0..1, |seed| {
        let pause = Duration::from_millis(1 + runs.fetch_add(1, Ordering::Relaxed));
        Simulation::calm(seed).run(move |cluster| async move {
            madsim_tokio::time::sleep(pause).await;
            send_and_receive(cluster).await
        })
    });
}

#[test]
fn a_panic_in_a_run_closes_its_trace() {
    async fn fail(cluster: Cluster) -> Result<(), String> {
        let _client = cluster.connect().await;
        panic!("on purpose");
    }
    let (sender, steps) = std::sync::mpsc::channel();
    let trace = sim::trace::Trace::read_by(Box::new(move |_| _ = sender.send(())));
    assert!(!Simulation::calm(0).run_traced(trace, fail).verdict.is_ok());
    assert!(steps.try_iter().count() > 0);
    assert_eq!(steps.try_recv(), Err(std::sync::mpsc::TryRecvError::Disconnected));
}
