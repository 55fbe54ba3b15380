//! One broken task harms no other.

use super::*;
use crate::test_your_app::worker::{run, run_on};
use client::{QueueSettings, ReceiveMode};
use sim::app::{Cluster, Simulation, each_seed};

/// Sends a call of each task five times a second, and returns when each was sent.
async fn flow(client: &Client, tasks: &[&str], seconds: u32) -> Vec<(MessageId, Instant)> {
    let mut sent = Vec::new();
    for task in tasks.iter().cycle().take(5 * seconds as usize) {
        sent.push((send(client, task, 1).await[0], Instant::now()));
        sleep(200 * MILLI).await;
    }
    sent
}

#[test]
fn sound_calls_keep_flowing_behind_a_hundred_broken_ones_and_through_a_deployment() {
    let cases: [&[&str]; 7] = [
        &["broken"],
        &["crash"],
        &["hang"],
        &["limited hang"],
        &["async hang"],
        &["async crash"],
        &["broken", "hang", "crash"],
    ];
    for broken in cases {
        run(async move |client| {
            let (ledger, sound) = (Ledger::default(), ["sound", "async sound"]);
            let app = app(&[broken, &sound].concat());
            for task in broken {
                send(&client, task, 100).await;
            }
            let old = ledger.start(&client, app.clone());
            let mut sent = flow(&client, &sound, 15).await;
            let new = ledger.start(&client, app);
            let stopping = madsim_tokio::spawn(old.stop());
            sent.extend(flow(&client, &sound, 15).await);
            sleep(5 * SECOND).await;
            assert_eq!((stopping.await.unwrap(), new.stop().await), (Ok(()), Ok(())));
            let records = ledger.lock();
            for (id, sent_at) in sent {
                let starts = records
                    .starts
                    .get(&id)
                    .unwrap_or_else(|| panic!("{broken:?}: {}", records.log));
                let wait = starts[0].saturating_duration_since(sent_at);
                assert!(wait < 5 * SECOND, "{broken:?}: {wait:?}");
                assert!(starts.len() == 1 || broken == ["async crash"], "{broken:?}");
            }
        });
    }
}

#[test]
fn async_calls_do_not_take_the_process_that_a_hanging_task_leaves_to_the_others() {
    for (processes, beside) in [(2, "async hang"), (2, "async slow"), (4, "async slow")] {
        run(async move |client| {
            let (ledger, app) = (Ledger::default(), app(&["hang", "sound", beside]));
            let _worker = ledger.start_with(&client, app, PoolOptions { processes, ..OPTIONS });
            flow(&client, &["sound"], 2).await;
            send(&client, "hang", 6).await;
            let sent = flow(&client, &["sound", beside], 20).await;
            sleep(3 * SECOND).await;
            for (id, sent_at) in sent {
                let wait = ledger.lock().starts.get(&id).map(|it| it[0] - sent_at.min(it[0]));
                assert!(wait.is_some_and(|it| it < 3 * SECOND), "{processes} {beside}: {wait:?}");
            }
            assert!(ledger.lock().log.contains("deferring calls of `hang`"));
        });
    }
}

#[test]
fn a_thousand_async_calls_of_a_second_take_two_processes_a_few_seconds() {
    for (tasks, seconds) in [(&["async slow"][..], 3), (&["async slow", "sound"], 5)] {
        run(async move |client| {
            send(&client, "async slow", 1_000).await;
            let _worker = Ledger::default().start(&client, app(tasks));
            sleep(seconds * SECOND).await;
            assert_eq!(held(&client, "q").await, 0, "{tasks:?}");
        });
    }
}

#[test]
fn a_crash_makes_no_dead_letters_of_the_calls_that_shared_its_process() {
    run(async |client| {
        let (ledger, mut app) = (Ledger::default(), app(&["async slow", "async crash"]));
        app.tasks.iter_mut().for_each(|it| it.retries = 0);
        send(&client, "async slow", 50).await;
        let crash = send(&client, "async crash", 1).await;
        let _worker = ledger.start(&client, app);
        sleep(10 * SECOND).await;
        let dead = client.queue("dead").browse(None, 99).await.unwrap();
        assert_eq!(
            (held(&client, "q").await, Vec::from_iter(dead.iter().map(|it| it.message.id))),
            (0, crash)
        );
    });
}

#[test]
fn under_an_operators_low_delivery_limit_a_broken_task_harms_no_other() {
    for (limit, broken) in [(1, "async crash"), (2, "async crash"), (2, "limited hang")] {
        run(async move |client| {
            let (ledger, mut settings) = (Ledger::default(), QueueSettings::default());
            settings.retention.max_deliveries = Some(limit);
            client.queue("q").create(settings).await.unwrap();
            send(&client, "async slow", 3).await;
            let culprits = send(&client, broken, 3).await;
            let _worker = ledger.start(&client, app(&["async slow", "sound", broken]));
            sleep(4 * SECOND).await;
            for (id, sent_at) in flow(&client, &["sound"], 30).await.into_iter().take(140) {
                let records = ledger.lock();
                let wait = records.starts.get(&id).map(|it| it[0] - sent_at.min(it[0]));
                assert!(
                    wait.is_some_and(|it| it < 2 * SECOND),
                    "{limit} {broken}: {wait:?} {}",
                    records.log
                );
            }
            let dead = client.queue("dead").browse(None, 99).await.unwrap();
            assert!(!dead.is_empty() && dead.iter().all(|it| culprits.contains(&it.message.id)));
        });
    }
}

#[test]
fn a_task_does_not_run_again_because_of_its_follow_ups() {
    run(async |client| {
        let (ledger, mut full) = (Ledger::default(), QueueSettings::default());
        full.retention.max_messages = Some(1);
        client.queue("results").create(full).await.unwrap();
        let worker = ledger.start(&client, app(&["huge chain", "chain", "sound"]));
        send(&client, "huge chain", 1).await;
        send(&client, "chain", 500).await;
        let sound = send(&client, "sound", 1).await[0];
        sleep(5 * SECOND).await;
        assert!(ledger.lock().starts.contains_key(&sound));
        worker.stop().await.unwrap();
        let started = ledger.lock().starts.len() as u64;
        assert!(
            ledger.lock().starts.values().all(|it| it.len() == 1) && started < 200,
            "{started}"
        );
        assert_eq!(
            (held(&client, "dead").await, held(&client, "q").await),
            (started - 2, 502 - started)
        );
    });
}

#[test]
fn a_worker_that_cannot_start_processes_any_more_ends() {
    run(async |client| {
        let ledger = Ledger::default();
        let worker = ledger.start(&client, app(&["crash"]));
        sleep(SECOND).await;
        ledger.lock().cannot_load = true;
        send(&client, "crash", 1).await;
        let ended = timeout(10 * SECOND, worker.ended).await.unwrap().unwrap();
        assert!(ended.unwrap_err().starts_with("cannot load the app"));
    });
}

#[test]
fn processes_are_recycled_without_a_repeated_call() {
    for task in ["sound", "async sound"] {
        run(async move |client| {
            let (ledger, options) =
                (Ledger::default(), PoolOptions { calls_per_process_max: Some(10), ..OPTIONS });
            send(&client, task, 100).await;
            let _worker = ledger.start_with(&client, app(&[task]), options);
            sleep(10 * SECOND).await;
            assert_eq!(held(&client, "q").await, 0);
            let records = ledger.lock();
            assert!(
                records.process_starts >= 10 && records.starts.values().all(|it| it.len() == 1),
                "{task}"
            );
        });
    }
}

#[test]
fn a_queue_that_yields_is_served_only_while_the_other_is_empty() {
    run_on(Simulation::calm(2), async |_, client| {
        let (ledger, mut app) = (Ledger::default(), app(&["slow"]));
        app.sources.push(Source {
            queue: "low".into(),
            dead_letter: "dead".into(),
            yields_to: Some(0),
        });
        let call = NewMessage::default().header("task", "slow");
        let low = client.queue("low").send(call, Default::default()).await.unwrap().id;
        let others = send(&client, "slow", 6).await;
        let _worker = ledger.start(&client, app);
        sleep(6 * SECOND).await;
        let starts = &ledger.lock().starts;
        assert!(others.iter().all(|it| starts[it][0] <= starts[&low][0]));
    });
}

/// `TASK_SEEDS=500` runs that many seeds.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn under_faults_and_deployments_each_sound_call_has_one_result_and_each_tick_one_call() {
    let seeds = std::env::var("TASK_SEEDS").map_or(4, |it| it.parse().unwrap());
    each_seed(0..seeds, |seed| Simulation::from_seed(seed).limit(1_800 * SECOND).run(mixed_story));
}

async fn mixed_story(cluster: Cluster) -> Result<(), String> {
    let (client, ledger, mut draws) =
        (cluster.connect().await, Ledger::default(), cluster.stream("tasks"));
    let (sound, broken) = (
        ["chain", "async chain", "slow chain"],
        ["broken", "limited hang", "crash", "async crash"],
    );
    let version = |tick: &str| app(&[&sound[..], &broken, &[tick]].concat());
    let options = PoolOptions { lease: 3 * SECOND, ..OPTIONS };
    let (mut sent, mut worker) =
        (Vec::new(), ledger.start_with(&client, version("tick@q"), options));
    while !cluster.is_repaired() {
        sent.extend(send(&client, draws.pick(&sound), draws.between(1, 3) as usize).await);
        send(&client, draws.pick(&broken), 1).await;
        if draws.one_in(8) {
            let new = ledger.start_with(
                &client,
                version(draws.pick(&["tick@q", "tick@other", "tick"])),
                options,
            );
            drop(madsim_tokio::spawn(std::mem::replace(&mut worker, new).stop()));
        }
        sleep(MILLI * draws.skewed(1, 2_000) as u32).await;
    }
    let _last = ledger.start_with(&client, version("tick@other"), options);
    drop(worker.stop().await);
    while held(&client, "results").await < sent.len() as u64 {
        sleep(SECOND).await;
    }
    sleep(20 * SECOND).await;
    let mut done = Vec::new();
    while held(&client, "results").await > 0 {
        let results = client.queue("results").receive(4_096, ReceiveMode::Take).await;
        let results = results.map_err(|it| it.to_string())?;
        done.extend(results.iter().map(|it| it.delivery.message.body.clone()));
    }
    done.sort();
    sent.sort();
    assert_eq!(done, Vec::from_iter(sent.iter().map(|it| it.0.to_vec())));
    assert_eq!(ledger.lock().ticks.iter().find(|it| it.1.len() > 1), None);
    let schedules = client.schedules().await.map_err(|it| it.to_string())?;
    assert_eq!(Vec::from_iter(schedules.iter().map(|it| &*it.queue)), ["other"]);
    Ok(())
}
