//! The chapters of the tour that use the client library.

use super::{Stop, rights};
use crate::support::difference;
use crate::worlds::madsim::app::Cluster;
use client::admin::SettingsChange;
use client::compact::{CompactCalls, ReceiveOptions};
use client::{
    CallError, Client, JobEnd, NewMessage, OperateError, Order, QueueError, ReadFrom, Rejected,
    ScheduleSettings, WorkError, WorkOptions,
};
use core::fmt::Debug;
use engine::ids::NodeId;
use queues::{
    DropCause, DroppedFilter, LossCause, ReceiveMode, Refusal, Retention, SendOptions, Settled,
    Settlement, SubscriptionSettings, SubscriptionsOf, TopicSettings,
};
use std::ops::ControlFlow;
use std::time::Duration;

pub(super) const CHAPTERS: usize = 12;

pub(super) async fn run(
    chapter: usize,
    cluster: &Cluster,
    client: &Client,
    name: &str,
    node: u64,
) -> Result<(), Stop> {
    match chapter {
        0 => deliveries(client, name).await,
        1 => worker(client, name).await,
        2 => job_stream(client, name).await,
        3 => topics(client, name).await,
        4 => invalid_calls(client, name).await,
        5 => inspecting(cluster, client, name, NodeId(node)).await,
        6 => long_polls(client, name).await,
        7 => scheduled_jobs(client, name).await,
        8 => dropped_messages(client, name).await,
        9 => super::jobs::run(client, name).await,
        10 => super::tenants::run(client, name).await,
        _ => operating(cluster, client, name, NodeId(node)).await,
    }
}

pub(super) fn check<T: PartialEq + Debug>(call: &str, expected: T, actual: T) -> Result<(), Stop> {
    if expected == actual {
        Ok(())
    } else {
        Err(Stop::Wrong(format!("`{call}`: {}", difference::between(&expected, &actual))))
    }
}

/// Like [`check`], for a result that a fault may change for a while.
pub(super) fn check_without_faults<T: PartialEq + Debug>(
    call: &str,
    expected: T,
    actual: T,
) -> Result<(), Stop> {
    check(call, expected, actual)
        .map_err(|(Stop::Wrong(why) | Stop::Interrupted(why))| Stop::Interrupted(why))
}

fn dead_letters_after(deliveries: u32, name: &str) -> Retention {
    Retention {
        max_deliveries: Some(deliveries),
        dead_letter: Some(format!("{name}-dead")),
        ..Retention::default()
    }
}

async fn deliveries(client: &Client, name: &str) -> Result<(), Stop> {
    let (queue, dead) = (client.queue(name), client.queue(format!("{name}-dead")));
    queue.set_retention(Retention { max_messages: Some(1), ..dead_letters_after(1, name) }).await?;
    queue.update(|it| it.overflow = client::Overflow::DropOldest).await?;
    queue.send(NewMessage::default().body("dropped"), Default::default()).await?;
    let receipt = queue.enqueue_compact(NewMessage::default().body("kept")).await?.await?.receipt;
    let loss = client.admin().losses().await?.into_iter().find(|it| it.name == name);
    check("losses", Some((LossCause::SizeLimit, 1)), loss.map(|it| (it.cause, it.count)))?;
    let overdue = client.admin().overdue_limits().await?;
    check("overdue_limits", false, overdue.iter().any(|it| it.0.name() == name))?;
    check("read_index", true, queue.read_index().await? >= receipt.position.index)?;
    client.wait_until_past(&receipt).await?;

    let first = queue.receive_compact(ReceiveOptions::default()).await?;
    check(
        "a receive",
        vec![receipt.position],
        first.iter().map(|it| it.handle.0.position).collect(),
    )?;
    let (id, handle) = (first[0].message.id, first[0].handle);
    check(
        "leases",
        Some(handle.0.token),
        queue.leases(&[receipt.position]).await?[0].map(|it| it.token),
    )?;
    check("a return", vec![Settled::Done], queue.settle(&[(handle, Settlement::Return)]).await?)?;
    let again = queue.receive_compact(ReceiveOptions::default()).await?;
    check("a receive after the return", vec![1], again.iter().map(|it| it.attempt).collect())?;
    let release = Settlement::Release { delay_millis: 0 };
    queue.settle(&[(again[0].handle, release)]).reason("broken").await?;
    let failure = dead.failures(&[id]).await?.remove(0);
    check("failures", Some("broken"), failure.as_ref().and_then(|it| it.cause.reason()))?;
    check(
        "details",
        failure,
        dead.details(&[(id, receipt.position)]).await?.remove(0).and_then(|it| it.failure),
    )?;

    let window = Duration::from_millis(70);
    queue.set_order(Order::SentAt { window }).await?;
    check("order", Order::SentAt { window }, queue.order().await?)?;
    check("ordered_queues", Some(&window), client.ordered_queues().await?.get(name))
}

async fn scheduled_jobs(client: &Client, name: &str) -> Result<(), Stop> {
    let (queue, dead) = (client.queue(name), client.queue(format!("{name}-dead")));
    queue.set_retention(dead_letters_after(9, name)).await?;
    let (schedule, settings) =
        (queue.schedule("s"), ScheduleSettings::new("* * * * * *").body("run"));
    schedule.create(settings.clone()).await?;
    let mut jobs = queue.jobs(WorkOptions::default());
    let first = jobs.recv().await.expect("the stream does not end")?;
    check("a tick", &b"run"[..], &first.delivery.message.body)?;
    schedule.pause().await?;
    first.reject("malformed").await?;
    jobs.close().await?;

    let info = schedule.describe().await?;
    check("describe", (&settings, true, None), (&info.settings, info.paused, info.next_tick))?;
    check("Client::schedules", true, client.schedules().await?.contains(&info))?;
    check("Queue::schedules", vec![info.clone()], queue.schedules().await?)?;
    schedule.delete().await?;

    queue.send(NewMessage::default(), Default::default()).await?;
    let reject = |_| async { JobEnd::Rejected("malformed".into()) };
    queue
        .run_jobs(WorkOptions::default().until_empty(), core::future::pending::<()>(), reject)
        .await?;
    let letters = Vec::from_iter(
        dead.browse(None, 4_096).await?.iter().map(|it| (it.message.id, it.receipt.position)),
    );
    let causes =
        dead.details(&letters).await?.into_iter().filter_map(|it| Some(it?.failure?.cause));
    let rejected = causes.filter(|it| (it.name(), it.reason()) == ("rejected", Some("malformed")));
    check_without_faults("rejections", info.sent_total + 1, rejected.count() as u64)
}

async fn dropped_messages(client: &Client, name: &str) -> Result<(), Stop> {
    let (queue, all) = (client.queue(name), DroppedFilter::default());
    client.set_keep_dropped(Duration::from_secs(86_400)).await?;
    check("set_keep_dropped", 86_400_000, client.dropped_status().await?.keep_millis)?;
    check_without_faults("now_millis", true, client.now_millis().await?.is_some())?;
    queue.set_retention(Retention { max_messages: Some(1), ..Retention::default() }).await?;
    queue.update(|it| it.overflow = client::Overflow::DropOldest).await?;
    for body in 0..4 {
        queue.send(NewMessage::default().body(vec![body]), Default::default()).await?;
    }
    let kept = queue.dropped(all, 9).await?.messages;
    let expected = Vec::from_iter((0..3).map(|body| (DropCause::SizeLimit, body)));
    check(
        "dropped",
        expected,
        kept.iter().map(|it| (it.info.cause, it.message.body[0])).collect(),
    )?;
    let [first, second] = [0, 1].map(|at| {
        let mut filter = all;
        filter.id = Some(kept[at].message.id);
        filter
    });

    let blocked = queue.restore_dropped_with(all, |_| ControlFlow::Break(())).await?;
    check("a restore into a full queue", (0, true), (blocked.count, blocked.is_blocked))?;
    let spared = queue.clone().non_destructive().delete().await.map_err(|it| it.refusal());
    check(
        "non_destructive",
        true,
        matches!(spared, Err(Some(Refusal::HoldsMessages { .. }) | None)),
    )?;
    queue.set_retention(Retention::default()).await?;
    check("restore_dropped", 1, queue.restore_dropped(second).await?)?;
    check("a repeated restore", 0, queue.restore_dropped(second).await?)?;
    check("discard_dropped", 1, queue.discard_dropped(first).await?)?;
    let rest = queue.discard_dropped_with(all, |_| ControlFlow::Continue(())).await?;
    check("discard_dropped_with", 1, rest.count)?;
    let held = queue.browse(None, 9).await?;
    check("the restored queue", vec![3, 1], held.iter().map(|it| it.message.body[0]).collect())
}

async fn long_polls(client: &Client, name: &str) -> Result<(), Stop> {
    let queue = client.queue(name).with_transient_ids();
    let (lease, pause) = (ReceiveMode::Lease { millis: 3_600_000 }, Duration::from_millis(300));
    queue.set_retention(dead_letters_after(1, name)).await?;
    let send = async {
        madsim_tokio::time::sleep(pause).await;
        queue.send(NewMessage::default(), SendOptions::default()).await
    };
    let (sent, received) =
        madsim_tokio::join!(biased; send, queue.receive(9, lease).wait(10 * pause));
    let (id, received) = (sent?.id, received?);
    check_without_faults(
        "a long poll",
        vec![id],
        received.iter().map(|it| it.delivery.message.id).collect(),
    )?;

    let handle = received[0].delivery.handle;
    let mixed =
        [(handle, Settlement::Release { delay_millis: 0 }), (handle, Settlement::Acknowledge)];
    check(
        "a reason for an ack",
        true,
        matches!(queue.settle(&mixed).reason("broken").await, Err(QueueError::BadValue(_))),
    )?;
    check("settle", vec![Settled::Done], queue.settle(&mixed[..1]).reason("broken").await?)?;
    let dead = client.queue(format!("{name}-dead"));
    let failure = dead.failures(&[id]).await?.remove(0);
    check("reason", Some("broken"), failure.as_ref().and_then(|it| it.cause.reason()))?;

    madsim_tokio::select! {
        biased;
        early = dead.receive(1, lease).wait(pause) => drop(early?),
        () = std::future::ready(()) => {}
    }
    let resumed = dead.receive(1, lease).wait(pause).await?;
    check(
        "a receive after a dropped one",
        vec![Some(name)],
        resumed.iter().map(|it| it.source.as_deref()).collect(),
    )
}

/// Jobs that outlast their lease are done, and those that fail or exceed their time limit become dead letters.
async fn worker(client: &Client, name: &str) -> Result<(), Stop> {
    let queue = client.queue(name);
    queue.set_retention(dead_letters_after(2, name)).await?;
    for body in ["quick", "slow", "fails", "hangs"] {
        queue.send(NewMessage::default().body(body), Default::default()).await?;
    }
    let [backoff, lease, slow, limit] = [10, 1_000, 1_500, 2_000].map(Duration::from_millis);
    let options = WorkOptions::default()
        .concurrency(3)
        .lease(lease)
        .backoff(backoff, backoff)
        .time_limit(limit)
        .until_empty();
    let job = move |delivery: client::Delivery| async move {
        match &delivery.message.body[..] {
            b"slow" => madsim_tokio::time::sleep(slow).await,
            b"fails" => return Err("no"),
            b"hangs" => std::future::pending().await,
            _ => {}
        }
        Ok(())
    };
    // A worker does not wait for a message that is backing off, so each delivery may need another.
    queue.work_until(options.clone(), std::future::pending::<()>(), job).await?;
    madsim_tokio::time::sleep(10 * backoff).await;
    queue.work(options, job).await?;
    madsim_tokio::time::sleep(10 * backoff).await;
    let info = queue.describe().await?.info;
    match (info.available + info.leased + info.delayed, info.dead_lettered_total) {
        (0, dead @ ..=2) => check("work_until, dead letters", 2, dead),
        // Faults may end leases.
        (left, dead) => Err(Stop::Interrupted(format!(
            "a worker leaves {left} messages and {dead} dead letters"
        ))),
    }
}

/// A job that is given back does not count as a delivery, and one that fails or is dropped does.
async fn job_stream(client: &Client, name: &str) -> Result<(), Stop> {
    let queue = client.queue(name);
    queue.send(NewMessage::default(), Default::default()).await?;
    let (backoff, lease) = (Duration::from_millis(10), Duration::from_secs(3_600));
    let options = WorkOptions::default().concurrency(1).lease(lease).backoff(backoff, backoff);
    let mut jobs = queue.jobs(options.grace(backoff).on_event(|it| drop(it.to_string())));
    for (step, attempt) in [1, 1, 2, 3, 4].into_iter().enumerate() {
        let next = madsim_tokio::time::timeout(Duration::from_secs(5), jobs.recv()).await?;
        let job = next.ok_or_else(|| Stop::Wrong("`jobs` ends early".to_owned()))??;
        check_without_faults("jobs, attempt", attempt, job.delivery.attempt)?;
        let is_lost = madsim_tokio::time::timeout(backoff, job.lost()).await.is_ok();
        check_without_faults("lost", false, is_lost)?;
        let settled = match step {
            0 => job.give_back().await?,
            1 => job.nack("broken").await?,
            2 => job.nack_after(backoff, "busy").await?,
            3 => continue,
            _ => job.ack().await?,
        };
        check_without_faults("a job's settlement", Settled::Done, settled)?;
    }
    jobs.close().await?;
    check("jobs, messages left", 0, queue.flow().await?.held)
}

async fn topics(client: &Client, name: &str) -> Result<(), Stop> {
    let (topic, queue) = (client.topic(name), client.queue(name));
    topic.create(TopicSettings::default()).await?;
    topic.update(|it| it.max_messages = Some(9)).await?;
    check("topics", true, client.topics().await?.iter().any(|it| it.name == name))?;
    let id = topic.subscribe(SubscriptionSettings::to_queue(name).matching("a")).await?.id;
    let subscription = topic.subscription(id).await?;
    check("subscriptions", vec![subscription.clone()], topic.subscriptions().await?)?;
    let all = client.subscriptions(SubscriptionsOf::Cluster).await?;
    check("subscriptions of the cluster", true, all.contains(&subscription))?;

    let about = |subject| (NewMessage::default().subject(subject), SendOptions::default());
    let published = topic.publish_many(vec![about("a"), about("b")]).await?;
    check("publish_many", vec![1, 0], published.iter().map(|it| it.copies).collect())?;
    check("routing", 1, topic.routing().await?.unroutable_total)?;
    let received = queue.receive(9, ReceiveMode::Lease { millis: 3_600_000 }).await?;
    check("receive", vec![Some(name)], received.iter().map(|it| it.delivery.topic()).collect())?;

    let step = || client.transaction().ack(&received[0]).send(name, NewMessage::default());
    step().publish(name, about("a").0).commit().await?;
    match step().commit().await {
        Err(QueueError::Call(error)) => return Err(error.into()),
        other => check(
            "a second transaction with the same delivery",
            true,
            matches!(other, Err(QueueError::Aborted(Refusal::LeaseLost { .. }))),
        )?,
    }
    let stored = queue.browse(None, 9).await?;
    check("browse", vec![None, Some(name)], stored.iter().map(|it| it.topic()).collect())?;
    queue.update(|it| it.paused = true).await?;
    check("update", true, queue.describe().await?.settings.paused)?;
    let page =
        client.reader(ReadFrom::Leader).list_page(Some(name[..name.len() - 1].to_owned())).await?;
    check(
        "list_page",
        Some(2),
        page.value.iter().find(|it| it.name == name).map(|it| it.available),
    )?;
    topic.purge_and_seek(id, client::SeekTo::Now).await?;
    check("purge_and_seek", 0, queue.browse(None, 9).await?.len())
}

/// The library refuses these calls itself, so faults change nothing.
async fn invalid_calls(client: &Client, name: &str) -> Result<(), Stop> {
    let (queue, long) = (client.queue(name), "x".repeat(2_000));
    let errors = [
        (
            "a long queue name",
            client.queue(&long).send(NewMessage::default(), Default::default()).await.err(),
        ),
        (
            "a long sender",
            queue.send(NewMessage::to(name).from(&long), Default::default()).await.err(),
        ),
        (
            "a long header",
            queue.enqueue_compact(NewMessage::default().header("a", &long)).await.err(),
        ),
        (
            "a receive of none",
            queue
                .receive_compact(ReceiveOptions { max: 0, ..ReceiveOptions::default() })
                .await
                .err(),
        ),
    ];
    for (what, error) in errors {
        let is_invalid =
            matches!(error, Some(QueueError::Call(CallError::Rejected(Rejected::Invalid(_)))));
        check(what, true, is_invalid)?;
    }
    let (short, usual) = (Duration::from_millis(1), WorkOptions::default);
    for options in [
        usual().concurrency(0),
        usual().lease(short),
        usual().backoff(2 * short, short),
        usual().time_limit(Duration::ZERO),
    ] {
        let first = queue.jobs(options.clone()).recv().await;
        check(
            &format!("{options:?}"),
            true,
            matches!(first, Some(Err(WorkError::InvalidOption { .. }))),
        )?;
    }
    check("list", false, client.list().await?.iter().any(|it| it.name == name))
}

/// The calls of an operator. A node that has just lost its leadership may still answer them.
async fn inspecting(
    cluster: &Cluster,
    client: &Client,
    name: &str,
    node: NodeId,
) -> Result<(), Stop> {
    let queue = client.queue(name);
    let stamp = queue.send(NewMessage::default(), Default::default()).await?.sent.receipt.stamp;
    let held = queue.receive_compact(ReceiveOptions::default()).await?;
    check("a receive", 1, held.len())?;
    check_without_faults("stamps", vec![Some(stamp)], client.admin().stamps(&held).await?)?;
    let holders = client.admin().holders(&[held[0].handle.0.token]).await?;
    check_without_faults("holders", true, holders[0].is_some())?;
    let is_secured = cluster.shared.lock().secret.is_some();
    check_without_faults(
        "verified_senders",
        is_secured,
        held[0].is_verified(&client.verified_senders().await?),
    )?;

    let mut change = SettingsChange::default();
    change.remembered_ids_max = Some(123_456);
    client.admin().change_settings(change).await?;
    let settings = client.admin().agreement().await?.agreement.settings;
    check_without_faults("change_settings", 123_456, settings.remembered_ids_max)?;
    client.admin().set_state_bytes_max(Some(1 << 30)).await?;
    check_without_faults("set_state_bytes_max", true, client.admin().usage().await?.is_bound_set)?;
    match client.admin().move_member(NodeId(99), "nowhere:1").await {
        Err(OperateError::Call(error)) => return Err(error.into()),
        other => {
            check("move_member of no member", true, matches!(other, Err(OperateError::Refused(_))))?
        }
    }

    let members = client.admin().members().await?;
    check("members", Some("voter"), members.member(node).map(|it| it.role.name()))?;
    check_without_faults("under_way", None, members.under_way())?;
    let nodes = client.admin().nodes_changed(&client::admin::Cluster::default()).await?.nodes;
    check("nodes_changed", members.list.len(), nodes.len())?;
    check("timeline_status", None, client.timeline_status(Some(node)).await?.timeline.hold())?;
    check("state_checks", Vec::new(), client.admin().state_checks(node).await?.diverged)?;
    check("machine_health", false, client.admin().machine_health(node).await?.is_stalled)?;
    check("http_url", None, client.admin().http_url(node).await?)?;
    client.timeout_status(node).await?;
    client.admin().election_status(node).await?;
    client.admin().dismiss(node, &[]).await?;
    check("condition", Vec::new(), client.admin().condition(node).await?.losses)?;
    check_without_faults("time", true, client.admin().time().await?.cluster.is_some())?;
    client.admin().receivers(name).await?;
    if is_secured {
        client.admin().admit_strangers(false).await?;
        let (trusted, silent) = client.admin().https_authorities().await;
        return check_without_faults("https_authorities", (1, 0), (trusted.len(), silent.len()));
    }
    let other = Client::connect_to_running(&cluster.addresses(), cluster.options()).await?;
    check("connect_to_running", 1, other.queue(name).describe().await?.info.sent_total)
}

async fn operating(
    cluster: &Cluster,
    client: &Client,
    name: &str,
    node: NodeId,
) -> Result<(), Stop> {
    let receipt = client
        .queue(name)
        .send(NewMessage::default().body(format!("body of {name}")), Default::default())
        .await?
        .sent
        .receipt;
    let mut file = Vec::new();
    let header = client
        .admin()
        .backup(node, |bytes| std::io::Write::write_all(&mut file, bytes), drop)
        .await?;
    let has_body = String::from_utf8_lossy(&file).contains(&format!("body of {name}"));
    check(
        "backup, index and body",
        (true, true),
        (header.meta.last.index >= receipt.position.index, has_body),
    )?;
    let is_secured = cluster.shared.lock().secret.is_some();
    check("security", !is_secured, client.admin().security(node).await?.admits_strangers)?;
    if !is_secured {
        return Ok(());
    }

    client.admin().add_user(name, rights(|it| it == "send")).await?;
    check_without_faults(
        "users",
        true,
        client.admin().users().await?.iter().any(|it| it.name == name),
    )?;
    let pass = client.admin().renew_user(name, true).await?;
    check("authority", pass.authority(), &client.admin().authority().await?.0)?;
    let user = Client::connect_to_running_as(pass, cluster.options()).await?;
    check("whoami", Some(name.to_owned()), user.admin().whoami().await?.map(|it| it.name))?;
    user.queue(name).send(NewMessage::default(), Default::default()).await?;
    client.admin().set_rights(name, rights(|it| it == "manage")).await?;
    check(
        "push without its permission",
        false,
        user.queue(name).send(NewMessage::default(), Default::default()).await.is_ok(),
    )?;
    check("purge", 2, user.queue(name).purge().await?)?;
    client
        .admin()
        .set_rights_with(name, rights(|it| it == "manage"), client::admin::Dependents::Keep)
        .await?;
    client.admin().remove_user_with(name, client::admin::Dependents::End).await?;
    client.admin().remove_user(name).await?;
    check("purge by a removed user", false, user.queue(name).purge().await.is_ok())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// The calls that no scenario makes, with the reason.
    const EXEMPT: [(&str, &str); 5] = [
        ("wake_filter.rs", "it is no call to a cluster; every connection of a node awaits it"),
        ("typed.rs", "the simulated services of `embed` make them"),
        ("tasks/serve.rs", "the simulated stories of `test_your_app::tasks` make it"),
        ("worker/commit.rs", "`serve` makes it in those stories"),
        ("machine.rs", "only tests on real nodes make them"),
    ];
    /// Definitions and the gateway make these calls in simulated runs.
    const INDIRECT: [&str; 6] = [
        "blocked_schedules",
        "defined_parts",
        "record_parts",
        "applied_definitions",
        "record_definitions",
        "schedule_page",
    ];

    fn sources(folder: &Path) -> Vec<(String, String)> {
        let paths = std::fs::read_dir(folder).expect("a folder").flatten().map(|it| it.path());
        let read = |path: std::path::PathBuf| match std::fs::read_to_string(&path) {
            Ok(text) => vec![(path.display().to_string(), text)],
            Err(_) => sources(&path),
        };
        paths.flat_map(read).collect()
    }

    #[test]
    fn every_call_of_the_client_library_is_made_in_a_simulated_world() {
        let callers = ["src/worlds/madsim", "src/worlds/real_nodes", "src/workloads/contract"]
            .map(|it| sources(Path::new(it)));
        let callers = String::from_iter(callers.into_iter().flatten().map(|it| it.1));
        let mut library = sources(Path::new("../client/src"));
        library.retain(|(file, _)| !EXEMPT.iter().any(|it| file.contains(it.0)));
        let calls = library.iter().flat_map(|it| it.1.split("pub async fn ").skip(1));
        let calls = Vec::from_iter(calls.filter_map(|it| it.split(['(', '<']).next()));
        let is_made =
            |name: &str| ['.', ':'].iter().any(|it| callers.contains(&format!("{it}{name}(")));
        let missing =
            Vec::from_iter(calls.iter().filter(|it| !is_made(it) && !INDIRECT.contains(it)));
        assert!(calls.len() > 80 && missing.is_empty(), "add these to a chapter: {missing:?}");
    }
}
