//! The client library's waiting receives, on simulated nodes.
#![cfg(feature = "sim")]

use client::{
    Client, NewMessage, Queue, QueueError, QueueSettings, ReceiveMode, Received,
    SubscriptionSettings, Withdrawal, WorkOptions,
};
use madsim_tokio::join;
use madsim_tokio::time::{sleep, timeout};
use sim::app::{Simulation, each_seed};
use sim::cli::World;
use sim::madsim::run_scenario;
use sim::scenario::{Fault, Mix, Scenario, TimedFault, Workload};
use std::collections::BTreeSet;
use std::time::Duration;
use tests::scenarios::{NOTHING, run_well};

/// The first of the seeds in which no node runs an older release.
const NEWEST_BUILD: u64 = 2_000_000_000;
const LEASE: ReceiveMode = ReceiveMode::Lease { millis: 30_000 };
const SECOND: Duration = Duration::from_secs(1);

/// Runs a story of a producer and a consumer on a cluster without faults.
fn calmly<F>(story: fn(Client, Client) -> F)
where
    F: Future<Output = Result<(), QueueError>> + Send + 'static,
{
    each_seed(0..2, |seed| {
        Simulation::calm(NEWEST_BUILD + seed).run(move |cluster| async move {
            story(cluster.connect().await, cluster.connect().await).await
        })
    });
}

async fn send(queue: &Queue) -> Result<u64, QueueError> {
    let accepted = queue.send(NewMessage::default(), Default::default()).await?;
    Ok(accepted.sent.receipt.position.index.0)
}

async fn last_index(client: &Client) -> u64 {
    let leader = client.admin().nodes().leader.unwrap();
    client.admin().status(leader).await.unwrap().last_index.0
}

/// Waits for the one message that `cause` brings a second later, and says whether one entry stored and delivered it.
async fn arrives_in_one_entry<T>(
    queue: &Queue,
    cause: impl Future<Output = Result<T, QueueError>>,
) -> Result<bool, QueueError> {
    let cause = async {
        sleep(SECOND).await;
        cause.await
    };
    let (received, caused) = join!(biased; queue.receive(9, LEASE).wait(9 * SECOND), cause);
    caused?;
    let [received]: [Received; 1] = received?.try_into().unwrap();
    queue.settle(&[received.acknowledgement()]).await?;
    Ok(received.stamp == received.first_delivered)
}

#[test]
fn sends_publishes_and_transactions_reach_a_waiting_consumer_in_their_own_entry() {
    calmly(|producer, consumer| async move {
        let (to, from, topic) = (producer.queue("q"), consumer.queue("q"), producer.topic("t"));
        assert!(arrives_in_one_entry(&from, send(&to)).await?, "which creates the queue");
        let mut options = client::SendOptions::default();
        options.priority = 1;
        assert!(arrives_in_one_entry(&from, to.send(NewMessage::default(), options)).await?);
        let transaction = producer.transaction().send("q", NewMessage::default());
        assert!(arrives_in_one_entry(&from, transaction.commit()).await?);
        topic.create(Default::default()).await?;
        topic.subscribe(SubscriptionSettings::to_queue("q")).await?;
        let publish = topic.publish(NewMessage::default(), Default::default());
        assert!(arrives_in_one_entry(&from, publish).await?);
        let mut options = client::SendOptions::default();
        options.delay_millis = 500;
        assert!(!arrives_in_one_entry(&from, to.send(NewMessage::default(), options)).await?);
        Ok(())
    });
}

#[test]
fn idle_and_dropped_long_polls_write_nothing_and_hold_up_no_other_call() {
    calmly(|_, client| async move {
        let (queue, other) = (client.queue("q"), client.queue("other"));
        assert!(arrives_in_one_entry(&queue, send(&queue)).await?);
        let before = last_index(&client).await;
        for _ in 0..5 {
            assert_eq!(queue.receive(1, LEASE).wait(SECOND / 10).await?, []);
            assert!(timeout(SECOND / 10, queue.receive(1, LEASE).wait(SECOND)).await.is_err());
            sleep(SECOND / 10).await;
        }
        assert_eq!(send(&other).await?, before + 1);
        assert!(timeout(SECOND / 10, queue.receive(1, LEASE).wait(SECOND)).await.is_err());
        send(&queue).await?;
        assert_eq!(queue.receive(1, LEASE).await?.len(), 1, "the dropped one has taken nothing");
        Ok(())
    });
}

#[test]
fn a_cancellation_at_any_moment_costs_no_attempt_and_a_drop_keeps_the_order() {
    calmly(|producer, consumer| async move {
        let (to, from) = (producer.queue("q"), consumer.queue("q"));
        for (millis, is_dropped) in (0..40).flat_map(|it| [(it, false), (it, true)]) {
            let token = Withdrawal::default();
            let cancellable = consumer.with_cancellation(&token).queue("q");
            let pause = SECOND / 10 + Duration::from_millis(millis);
            let receive = async {
                if is_dropped {
                    let received = timeout(pause, from.receive(1, LEASE).wait(SECOND)).await;
                    return received.unwrap_or(Ok(Vec::new()));
                }
                let cancel = async {
                    sleep(pause).await;
                    token.withdraw();
                };
                join!(biased; cancellable.receive(1, LEASE).wait(SECOND), cancel).0
            };
            let sends = async {
                sleep(SECOND / 10).await;
                Ok::<_, QueueError>([send(&to).await?, send(&to).await?])
            };
            let consume = async {
                let mut all = receive.await.unwrap_or_default();
                while all.len() < 2 {
                    all.push(from.receive(1, LEASE).wait(SECOND).await?.remove(0));
                }
                Ok::<_, QueueError>(all)
            };
            let (sent, all) = join!(biased; sends, consume);
            let all = all?;
            assert!(all.iter().all(|it| it.delivery.attempt == 1), "{millis} ms: {all:?}");
            let order = Vec::from_iter(all.iter().map(|it| it.delivery.handle.0.position.index.0));
            assert!(!is_dropped || order == sent?, "{millis} ms: {all:?}");
            from.settle(&Vec::from_iter(all.iter().map(Received::acknowledgement))).await?;
        }
        Ok(())
    });
}

#[test]
fn more_receives_than_a_client_has_sessions_for_all_get_their_messages() {
    calmly(|producer, consumer| async move {
        let queues = Vec::from_iter((0..40).map(|it| consumer.queue(format!("q{it}"))));
        let receives = Vec::from_iter(queues.iter().cloned().map(|queue| {
            madsim_tokio::spawn(async move { queue.receive(1, LEASE).wait(9 * SECOND).await })
        }));
        sleep(SECOND).await;
        for (queue, receive) in queues.iter().zip(receives) {
            send(&producer.queue(queue.name())).await?;
            assert_eq!(receive.await.unwrap()?.len(), 1);
        }
        drop(queues);
        consumer.close(SECOND).await;
        sleep(SECOND).await;
        let leader = producer.admin().nodes().leader.unwrap();
        assert_eq!(producer.admin().status(leader).await?.sessions, 1, "only the producer's");
        Ok(())
    });
}

#[test]
fn short_and_long_waits_keep_a_temporary_queue_alive_and_fast() {
    calmly(|producer, consumer| async move {
        let (queue, mut settings) = (consumer.queue("q"), QueueSettings::default());
        settings.unused_millis_max = Some(2_000);
        queue.create(settings).await?;
        for wait in [SECOND / 20; 100].into_iter().chain([5 * SECOND]) {
            assert_eq!(queue.receive(1, LEASE).wait(wait).await?, []);
        }
        assert_eq!(queue.describe().await?.settings.unused_millis_max, Some(2_000));
        assert!(arrives_in_one_entry(&queue, send(&producer.queue("q"))).await?);
        Ok(())
    });
}

#[test]
fn an_idle_worker_writes_nothing_and_gets_its_job_with_the_send() {
    calmly(|producer, consumer| async move {
        let (to, from) = (producer.queue("q"), consumer.queue("q"));
        send(&producer.queue("other")).await?;
        let mut jobs = from.jobs(WorkOptions::default());
        assert!(timeout(SECOND, jobs.recv()).await.is_err());
        let before = last_index(&producer).await;
        assert!(timeout(9 * SECOND, jobs.recv()).await.is_err());
        let accepted = to.send(NewMessage::default(), Default::default()).await?;
        assert_eq!(accepted.sent.receipt.position.index.0, before + 1);
        let job = jobs.recv().await.unwrap().unwrap();
        assert_eq!(job.delivery.leased_until, accepted.sent.receipt.stamp.after_millis(30_000));
        job.ack().await?;
        Ok(())
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn offers_are_made_confirmed_and_undone_under_all_faults() {
    use engine::probes::{OFFER_CONFIRMED_LATE, OFFER_UNDONE, RECEIVE_OFFERED, WAIT_GIVEN_BACK};
    let probes = [RECEIVE_OFFERED, OFFER_CONFIRMED_LATE, OFFER_UNDONE, WAIT_GIVEN_BACK];
    let mut missed = BTreeSet::from(probes.map(|it| it.0));
    for seed in 0..11 {
        let mut drawn = Scenario::from_seed(NEWEST_BUILD + seed);
        if seed % 2 == 0 {
            let fault = Fault::LowerBound { name: "OFFER_MICROS_MAX".into(), value: 1_000 };
            drawn.faults.insert(0, TimedFault { at_ms: 0, fault });
        }
        let mix = Mix { send: 2, watch: 6, acknowledge: 3, ..NOTHING };
        let workload = Workload { mix, send_messages_max: 1, ..drawn.workload.clone() };
        let scenario = Scenario { workload, ..drawn };
        let outcome = run_well(&scenario, World::Madsim, run_scenario, |it| &it.verdict);
        missed.retain(|it| !outcome.coverage.has_hit(it));
    }
    assert!(missed.is_empty(), "{missed:?}");
}
