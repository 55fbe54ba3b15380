//! Requests that reach the cluster after their caller has given up and gone on.

use crate::support::*;
use client::{
    Client, ErrorKind, NodeId, QueueError, ScheduleSettings, SeekTo, SendOptions,
    SubscriptionSettings,
};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;

/// The first bytes of an operation on a queue, of one on a topic, and of a new default retention.
const COMMANDS: [[u8; 2]; 4] = [[9, 1], [11, 1], [11, 2], [14, 2]];
const NAME: &str = "orders";

/// A proxy in front of one node. When it is armed, it holds back the next change and all that follows it.
#[derive(Default)]
struct Proxy {
    state: Mutex<Holding>,
    released: Condvar,
}

#[derive(Clone, Copy, PartialEq, Default)]
enum Holding {
    #[default]
    Nothing,
    Armed,
    Change,
}

impl Proxy {
    fn forward(&self, mut from: TcpStream, mut to: TcpStream, is_request: bool) {
        let mut piece = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut piece) {
            let mut state = self.state.lock().unwrap();
            if is_request && *state == Holding::Armed && is_change(&piece[..count]) {
                *state = Holding::Change;
                state = self.released.wait_while(state, |it| *it == Holding::Change).unwrap();
            }
            drop(state);
            // The connection to the node stays open, as behind a proxy that has not noticed the hang-up.
            let _ = to.write_all(&piece[..count]);
        }
    }

    fn set(&self, state: Holding) {
        *self.state.lock().unwrap() = state;
        self.released.notify_all();
    }
}

/// In a block, each command follows its length in four bytes.
fn is_change(bytes: &[u8]) -> bool {
    bytes.windows(6).any(|it| it[0] > 2 && it[1..4] == [0; 3] && COMMANDS.contains(&[it[4], it[5]]))
}

struct Site {
    cluster: Cluster,
    client: Client,
    proxy: Arc<Proxy>,
}

impl Site {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut cluster = Cluster::init_at(vec![listener.local_addr().unwrap().to_string()]);
        let (listen, proxy) = (free_addresses(1).remove(0), Arc::new(Proxy::default()));
        cluster.start_node(NodeId(1), &["--listen", &listen]);
        let shared = proxy.clone();
        thread::spawn(move || {
            for caller in listener.incoming().map_while(Result::ok) {
                let Ok(node) = TcpStream::connect(&listen) else { continue };
                for (from, to, is_request) in [(&caller, &node, true), (&node, &caller, false)] {
                    let (from, to, proxy) =
                        (from.try_clone().unwrap(), to.try_clone().unwrap(), shared.clone());
                    to.set_nodelay(true).unwrap();
                    thread::spawn(move || proxy.forward(from, to, is_request));
                }
            }
        });
        let client = cluster.connect().await;
        wait_for_feature_level(&client).await;
        Self { cluster, client, proxy }
    }

    /// Makes a call that is held in the proxy, gives it up, then runs `meanwhile`, and then lets the call's request arrive.
    async fn delay<T: std::fmt::Debug>(
        &self,
        call: impl AsyncFnOnce(&Client) -> Result<T, QueueError>,
        meanwhile: impl AsyncFnOnce(&Client),
    ) {
        // The client's runtime ends, so it can neither repeat the request nor close its session, like a program that exits.
        let (addresses, (exit, exited), (connected, late)) =
            (self.cluster.addresses.clone(), oneshot::channel::<()>(), oneshot::channel());
        let program = thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                connected.send(connect_to(&addresses, None).await).unwrap();
                exited.await.unwrap();
            });
        });
        let late = late.await.unwrap();
        late.queue("warm-up")
            .send("opens the session".into(), SendOptions::default())
            .await
            .unwrap();
        self.proxy.set(Holding::Armed);
        let held = until("the request is held", async || {
            tokio::task::yield_now().await;
            *self.proxy.state.lock().unwrap() == Holding::Change
        });
        tokio::select! {
            result = call(&late) => panic!("it was not held: {result:?}"),
            () = held => {}
        }
        exit.send(()).unwrap();
        program.join().unwrap();
        meanwhile(&self.client).await;
        let index = async || self.client.queue(NAME).read_index().await.unwrap();
        let before = index().await;
        self.proxy.set(Holding::Nothing);
        until("the request is applied", async || index().await > before).await;
    }

    async fn available(&self) -> u64 {
        self.client.queue(NAME).describe().await.unwrap().info.available
    }
}

async fn send_20(client: &Client) {
    send_all(&client.queue(NAME), (0..20).map(|it| vec![it])).await.unwrap();
}

async fn publish_20(client: &Client) {
    let all = (0..20).map(|_| ("hat".into(), SendOptions::default())).collect();
    client.topic(NAME).publish_many(all).await.unwrap();
}

#[tokio::test]
async fn a_late_purge_deletion_or_discard_destroys_no_newer_message() {
    let site = Site::start().await;
    site.delay(async |it| it.queue(NAME).purge().await, send_20).await;
    assert_eq!(site.available().await, 20);
    site.delay(async |it| it.queue(NAME).delete().await, send_20).await;
    assert_eq!(site.available().await, 40);
    let drop_all = async |it: &Client| {
        it.queue(NAME).update(|it| it.retention.max_age_millis = Some(1)).await.unwrap();
        until("they are dropped", async || it.dropped_status().await.unwrap().kept == 40).await;
    };
    site.delay(async |it| it.queue(NAME).discard_dropped(Default::default()).await, drop_all).await;
    assert_eq!(site.client.dropped_status().await.unwrap().kept, 40);
}

#[tokio::test]
async fn a_late_change_of_a_topic_destroys_no_newer_message() {
    let (site, settings) = (Site::start().await, SubscriptionSettings::to_queue(NAME));
    let topic = site.client.topic(NAME);
    let id = topic.subscribe(settings).await.unwrap().id;
    topic.update(|it| it.max_messages = Some(100)).await.unwrap();
    site.delay(async |it| it.topic(NAME).purge_and_seek(id, SeekTo::Now).await, publish_20).await;
    site.delay(async |it| it.topic(NAME).update(|it| it.max_messages = None).await, publish_20)
        .await;
    site.delay(async |it| it.topic(NAME).delete().await, publish_20).await;
    assert_eq!((site.available().await, topic.describe().await.unwrap().info.retained), (60, 60));
}

#[tokio::test]
async fn a_late_change_undoes_no_newer_one() {
    let (site, week) = (Site::start().await, Duration::from_secs(7 * 86_400));
    let (queue, nightly) = (site.client.queue(NAME), ScheduleSettings::new("0 3 * * *"));
    queue.schedule("s").set(nightly.clone()).await.unwrap();
    let pause =
        async |it: &Client| drop(it.queue(NAME).update(|it| it.paused = true).await.unwrap());
    site.delay(async |it| it.queue(NAME).set(Default::default()).await, pause).await;
    assert!(queue.describe().await.unwrap().settings.paused);
    let replace = async |_: &Client| queue.schedule("s").set(nightly.body("new")).await.unwrap();
    site.delay(async |it| it.queue(NAME).schedule("s").delete().await, replace).await;
    queue.schedule("s").describe().await.unwrap();
    let keep_longer = async |it: &Client| it.set_keep_dropped(week).await.unwrap();
    site.delay(async |it| it.set_keep_dropped(Duration::ZERO).await, keep_longer).await;
    assert_eq!(
        u128::from(site.client.dropped_status().await.unwrap().keep_millis),
        week.as_millis()
    );
}

#[tokio::test]
async fn a_queue_is_deleted_while_its_producer_goes_on() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    wait_for_feature_level(&client).await;
    client.topic(NAME).subscribe(SubscriptionSettings::to_queue(NAME)).await.unwrap();
    publish_20(&client).await;
    let (queue, publish) = (client.queue(NAME), async || {
        loop {
            publish_20(&client).await
        }
    });
    let spared = queue.clone().non_destructive().delete().await.unwrap_err();
    assert_eq!(spared.kind(), ErrorKind::FailedPrecondition);
    tokio::select! {
        _ = async { tokio::join!(publish(), publish(), publish()) } => {}
        removed = queue.delete() => assert!(removed.unwrap() >= 20),
    }
}

#[tokio::test]
async fn a_non_destructive_handle_sets_no_limit_that_would_destroy_messages() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    wait_for_feature_level(&client).await;
    client.set_keep_dropped(Duration::ZERO).await.unwrap();
    let queue = client.queue(NAME);
    for _ in 0..2 {
        queue.send("hat".into(), SendOptions::default()).await.unwrap();
    }
    let lower = |it: &mut client::QueueSettings| {
        (it.retention.max_messages, it.overflow) = (Some(1), client::Overflow::DropOldest);
    };
    let spared = queue.clone().non_destructive().update(lower).await.unwrap_err();
    assert_eq!(spared.kind(), ErrorKind::FailedPrecondition);
    assert_eq!(queue.describe().await.unwrap().info.available, 2);
    queue.update(lower).await.unwrap();
}

#[tokio::test]
async fn a_purge_removes_messages_that_move_while_it_is_under_way() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    wait_for_feature_level(&client).await;
    let (queue, window) = (client.queue(NAME), Duration::from_millis(20));
    queue.set_order(client::Order::SentAt { window }).await.unwrap();
    for _ in 0..40 {
        for _ in 0..20 {
            drop(enqueue(&queue, "hat".into()).await);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(queue.purge().await, Ok(20));
    }
}

#[tokio::test]
async fn a_purge_removes_what_its_client_has_enqueued_before() {
    let (_cluster, client) = Cluster::with_client(1, &[]).await;
    wait_for_feature_level(&client).await;
    let queue = client.queue(NAME);
    for _ in 0..100 {
        drop(enqueue(&queue, "hat".into()).await);
    }
    assert_eq!(queue.purge().await, Ok(100));
}
