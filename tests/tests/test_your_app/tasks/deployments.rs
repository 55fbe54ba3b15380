//! A task has one schedule or subscription, through moves, renames, rollbacks and versions side by side.

use super::*;
use crate::test_your_app::worker::run;
use client::tasks::marks;
use client::{SubscriptionSettings, SubscriptionsOf};

/// More than a challenge takes.
const SETTLING: Duration = Duration::from_secs(20);

async fn schedules(client: &Client) -> Vec<String> {
    let all = client.schedules().await.unwrap();
    all.iter().map(|it| format!("{}@{}", it.name.trim_start_matches("task."), it.queue)).collect()
}

/// Asserts that the schedules are these now, and stay so.
async fn assert_stay(client: &Client, expected: &[&str]) {
    for _ in 0..SETTLING.as_secs() {
        assert_eq!(schedules(client).await, expected);
        sleep(SECOND).await;
    }
}

#[test]
fn the_version_that_started_last_owns_the_schedules_until_it_is_gone() {
    let changes: [(&[&str], &[&str]); 7] = [
        (&["tick@old"], &["renamed@new"]),
        (&["tick@q"], &["tick@new"]),
        (&["tick@old"], &["tick@new"]),
        (&["tick@q"], &["renamed@q"]),
        (&["tick@q"], &["tick"]),
        (&["tick"], &["tick@q"]),
        (&["tick@q"], &["added@q", "tick@q"]),
    ];
    for (old, new) in changes {
        run(async move |client| {
            let with_cron = |all: &[&'static str]| {
                Vec::from_iter(all.iter().copied().filter(|it| it.contains('@')))
            };
            let ledger = Ledger::default();
            let _old = ledger.start(&client, app(old));
            sleep(3 * SECOND).await;
            let canary = ledger.start(&client, app(new));
            sleep(SECOND).await;
            assert_stay(&client, &with_cron(new)).await;
            canary.stop().await.unwrap();
            sleep(SETTLING).await;
            assert_stay(&client, &with_cron(old)).await;
            assert!(ledger.lock().ticks.values().all(|it| it.len() == 1), "{old:?} to {new:?}");
        });
    }
}

#[test]
fn a_moved_schedule_sends_each_tick_once_and_keeps_its_pause() {
    run(async |client| {
        let ledger = Ledger::default();
        let mut workers = Vec::new();
        for round in 0..20 {
            workers.push(ledger.start(&client, app(&[["tick@a", "tick@b"][round % 2]])));
            sleep(1_050 * MILLI).await;
        }
        let ticks = ledger.lock().ticks.clone();
        assert!(ticks.len() >= 20 && ticks.values().all(|it| it.len() == 1), "{ticks:?}");
        client.queue("b").schedule("task.tick").pause().await.unwrap();
        workers.push(ledger.start(&client, app(&["tick@a"])));
        sleep(2 * SECOND).await;
        let all = client.schedules().await.unwrap();
        assert!(matches!(&all[..], [it] if it.queue == "a" && it.paused), "{all:?}");
    });
}

#[test]
fn a_queue_that_the_app_has_given_up_gets_no_tick_and_is_held_until_it_is_empty() {
    run(async |client| {
        let (ledger, reports) = (Ledger::default(), client.queue("reports"));
        let is_former = async || marks::is_former(&reports.describe().await.unwrap().settings);
        let mut only_reports = app(&["report@reports", "sound"]);
        only_reports.sources.retain(|it| it.queue == "reports");
        let old =
            [app(&["report@reports", "sound"]), only_reports].map(|it| ledger.start(&client, it));
        sleep(SECOND).await;
        let _new = ledger.start(&client, app(&["sound"]));
        sleep(SECOND).await;
        for _ in 0..2 {
            assert_stay(&client, &[]).await;
        }
        for worker in old {
            worker.stop().await.unwrap();
        }
        reports.send(NewMessage::default(), Default::default()).await.unwrap();
        sleep(2 * SETTLING).await;
        assert!(is_former().await && ledger.lock().log.contains("--no-setup --queues reports"));
        reports.purge().await.unwrap();
        sleep(SETTLING).await;
        assert!(!is_former().await);
    });
}

#[test]
fn what_another_name_or_an_unrelated_version_has_left_is_reported() {
    run(async |client| {
        let ledger = Ledger::default();
        let mut unrelated = app(&["other@c"]);
        unrelated.queues.remove("q");
        unrelated.sources.retain(|it| it.queue == "c");
        let renamed = App { name: "new".into(), is_named: true, ..app(&["tick@b"]) };
        for version in [app(&["tick@a"]), unrelated, renamed] {
            ledger.lock().log.clear();
            let (is_first, worker) = (version.queues.contains("a"), ledger.start(&client, version));
            sleep(SECOND).await;
            worker.stop().await.unwrap();
            assert_eq!(ledger.lock().log.contains("delete task.tick --queue a"), !is_first);
        }
    });
}

#[test]
fn a_version_that_cannot_start_removes_nothing() {
    run(async |client| {
        let (ledger, broken) = (Ledger::default(), Ledger::default());
        let _old = ledger.start(&client, app(&["tick@q"]));
        sleep(SECOND).await;
        let mut invalid = app(&["renamed@q"]);
        invalid.tasks[0].trigger =
            Some(("q".into(), Trigger::Schedule(ScheduleSettings::new("x"))));
        broken.lock().cannot_load = true;
        for (ledger, version) in [(&broken, app(&["renamed@q"])), (&ledger, invalid)] {
            assert!(ledger.start(&client, version).ended.await.unwrap().is_err());
            assert_eq!(schedules(&client).await, ["tick@q"]);
        }
    });
}

#[test]
fn two_apps_with_one_schedule_do_not_take_turns() {
    run(async |client| {
        let ledger = Ledger::default();
        let start = |name: &str| {
            ledger.start(&client, App { name: name.into(), is_named: true, ..app(&["tick@q"]) })
        };
        let _first = start("a");
        sleep(SECOND).await;
        let _second = start("b");
        for _ in 0..10 {
            sleep(SECOND).await;
            let headers = client.schedules().await.unwrap().remove(0).settings.headers;
            assert!(headers.contains(&("task-app".into(), "b".into())));
        }
        assert!(ledger.lock().log.contains("an app of another name has taken over"));
    });
}

#[test]
fn other_apps_and_operators_keep_their_schedules() {
    run(async |client| {
        let (ledger, daily) = (Ledger::default(), ScheduleSettings::new("@daily"));
        client.queue("q").schedule("task.own").set(daily).await.unwrap();
        let named = |name: &str, task| App { name: name.into(), is_named: true, ..app(&[task]) };
        let _workers = [named("a", "tick@a"), named("b", "tick@b"), app(&["other@q"])]
            .map(|it| ledger.start(&client, it));
        sleep(2 * SECOND).await;
        assert_stay(&client, &["tick@a", "tick@b", "other@q", "own@q"]).await;
    });
}

#[test]
fn a_subscription_follows_its_task() {
    run(async |client| {
        let ledger = Ledger::default();
        let version = |queue: Option<&str>, pattern: &str| {
            let mut app = app(&["audit"]);
            if let Some(queue) = queue.map(|it| format!("{it}.events")) {
                let settings = SubscriptionSettings::to_queue(&queue).matching(pattern);
                app.tasks[0].trigger =
                    Some((queue.clone(), Trigger::Subscription("events".into(), settings)));
                app.queues.insert(queue.clone());
                app.sources.push(Source { queue, dead_letter: "dead".into(), yields_to: None });
            }
            app
        };
        let mut worker = None;
        for (queue, pattern, runs) in
            [(Some("q"), "eu", 1), (Some("q"), "us", 1), (Some("r"), "#", 2), (None, "", 0)]
        {
            if let Some(old) = worker.replace(ledger.start(&client, version(queue, pattern))) {
                old.stop().await.unwrap();
            }
            sleep(if queue.is_some() { SECOND } else { SETTLING }).await;
            ledger.lock().starts.clear();
            for subject in ["eu", "us"] {
                let event = NewMessage::default()
                    .subject(subject)
                    .header("task", "chosen by the publisher");
                client.topic("events").publish(event, Default::default()).await.unwrap();
            }
            sleep(SECOND).await;
            assert_eq!(
                ledger.lock().starts.values().flatten().count(),
                runs,
                "{queue:?} {pattern}"
            );
            let subscriptions = client.subscriptions(SubscriptionsOf::Cluster).await.unwrap();
            assert_eq!(subscriptions.len(), usize::from(queue.is_some()));
        }
    });
}

#[test]
fn a_restart_of_an_older_version_costs_no_message_and_no_pause() {
    run(async |client| {
        let (ledger, mut new) = (Ledger::default(), app(&["audit", "tick@q"]));
        let queue = "audit.events".to_owned();
        let trigger =
            Trigger::Subscription("events".into(), SubscriptionSettings::to_queue(&queue));
        new.tasks[0].trigger = Some((queue.clone(), trigger));
        new.queues.insert(queue.clone());
        new.sources.push(Source { queue, dead_letter: "dead".into(), yields_to: None });
        let (_new, tick) = (ledger.start(&client, new), client.queue("q").schedule("task.tick"));
        sleep(2 * SECOND).await;
        tick.pause().await.unwrap();
        let old = Ledger::default().start(&client, app(&["sound"]));
        sleep(SECOND).await;
        ledger.lock().starts.clear();
        for _ in 0..40 {
            client
                .topic("events")
                .publish(NewMessage::default(), Default::default())
                .await
                .unwrap();
            sleep(SECOND).await;
        }
        old.stop().await.unwrap();
        sleep(SETTLING).await;
        assert!(tick.describe().await.unwrap().paused);
        let records = ledger.lock();
        let ticks = BTreeSet::from_iter(records.ticks.values().flatten());
        assert_eq!(records.starts.keys().filter(|it| !ticks.contains(it)).count(), 40);
    });
}

#[test]
fn a_worker_restores_its_limits_and_leaves_an_operators_alone() {
    run(async |client| {
        let (ledger, queue) = (Ledger::default(), client.queue("q"));
        let limits = async || {
            sleep(4 * SECOND).await;
            let retention = queue.describe().await.unwrap().settings.retention;
            (retention.max_deliveries.unwrap(), retention.dead_letter.unwrap())
        };
        let with_retries = |retries| {
            let mut app = app(&["sound"]);
            app.tasks[0].retries = retries;
            ledger.start(&client, app)
        };
        let _workers = [with_retries(9), with_retries(3)];
        assert_eq!(limits().await, (30, "dead".into()));
        queue.update(|it| it.retention = Default::default()).await.unwrap();
        assert_eq!(limits().await, (30, "dead".into()));
        queue.update(|it| it.retention.max_deliveries = Some(5)).await.unwrap();
        let _later = with_retries(50);
        assert_eq!(limits().await, (5, "dead".into()));
        assert!(ledger.lock().log.contains("at most 5 time(s), although a task has 51 attempts"));
    });
}
