"""What happens to real nodes, and which alerts that raises. Each scenario gets a cluster that is not started yet."""

import json
import shutil

from faults import MARK, damage_log, damage_memory, slow_disk, wrong_clock
from nodes import TIMEOUT_SECONDS, Cluster, free_address, run
from recording import Recording

# Each takes a directory, and returns the alerts that promtool has seen fire. The slowest come first.
SCENARIOS = {}


def scenario(nodes=1, secure=False):
    def register(story):
        def test(home):
            with Cluster(home / "cluster", nodes, secure) as cluster:
                recording = Recording(cluster)
                story(cluster, recording)
            recording.check()
            return recording.fired

        SCENARIOS[story.__name__] = test
        return story

    return register


def begin(cluster, recording, *flags):
    """Starts the cluster, and records that all is well."""
    cluster.start_all(*flags)
    recording.minutes(3, lambda: work(cluster))
    recording.expect()


def work(cluster):
    """Two orders come, and a worker does them."""
    cluster.send("orders", 2)
    cluster.posthaste("receive", "orders", "--max=2", "--ack")


def lease(cluster, queue, duration):
    """Receives a message, and returns its handle."""
    return json.loads(cluster.posthaste("--json", "receive", queue, f"--lease={duration}", "--wait=1m"))["handle"]


@scenario(nodes=3)
def a_working_cluster_raises_nothing(cluster, recording):
    cluster.start_all()
    cluster.posthaste("subscribe", "orders", "shop")
    # In each of these queues messages wait and none is delivered, for a good reason.
    cluster.posthaste("queue", "create", "long-job", "--max-deliveries=5", "--dead-letter=dead")
    cluster.posthaste("queue", "create", "backing-off", "--grouped")
    cluster.send("backing-off", 2, "--group=a")
    for queue in ("long-job", "dead", "paused", "not-read-yet"):
        cluster.send(queue, 2)
    lease(cluster, "long-job", "1h")
    cluster.posthaste("nack", "backing-off", lease(cluster, "backing-off", "1h"), "--delay=1h")
    for queue in ("dead", "paused"):
        cluster.posthaste("receive", queue, "--ack")
    cluster.posthaste("queue", "pause", "paused")
    # This one is empty.
    cluster.send("idle")
    cluster.posthaste("receive", "idle", "--ack")

    def work_with_a_backlog():
        cluster.posthaste("publish", "shop", "a hat")
        work(cluster)

    recording.minutes(20, work_with_a_backlog)
    cluster.posthaste("queue", "delete", "paused")
    for node in cluster.nodes:
        cluster.kill(node)
        recording.minutes(1)
        cluster.start(node)
        cluster.wait_until_ready()
        recording.minutes(2, work_with_a_backlog)
    recording.minutes(15, work_with_a_backlog)
    cluster.posthaste("purge", "orders")
    recording.minutes(30)
    recording.expect()


@scenario(nodes=3)
def a_bit_flips_in_the_memory_of_a_node(cluster, recording):
    begin(cluster, recording)
    leader, follower = cluster.leader(), cluster.followers()[0]
    cluster.posthaste("queue", "tag", "orders", f"owner={MARK}")
    applied = int(cluster.scrape(leader)["posthaste_applied_index"])
    cluster.wait_for(follower, "applied_index", lambda index: index >= applied)
    damage_memory(cluster.processes[follower])
    cluster.wait_for(leader, "diverged_members")
    cluster.processes[follower].wait(TIMEOUT_SECONDS)
    recording.minutes(4)
    recording.expect("StatesDiffer", "NodeDown")


@scenario(nodes=3)
def two_nodes_forget_what_the_third_has(cluster, recording):
    begin(cluster, recording)
    cluster.kill(3)
    cluster.kill(2)
    shutil.copytree(cluster.home / "2", cluster.home / "older")
    cluster.start(2)
    cluster.send("orders", 20)
    applied = max(int(cluster.scrape(node)["posthaste_applied_index"]) for node in (1, 2))
    cluster.wait_for(1, "applied_index", lambda index: index >= applied)
    # A graceful shutdown records what is committed.
    cluster.processes[1].terminate()
    cluster.processes[1].wait(TIMEOUT_SECONDS)
    cluster.kill(1)
    cluster.kill(2)
    shutil.rmtree(cluster.home / "2")
    (cluster.home / "older").rename(cluster.home / "2")
    cluster.start(2)
    cluster.start(3)
    work(cluster)
    cluster.start(1)
    cluster.wait_for(cluster.leader(), "proven_losses")
    cluster.processes[1].wait(TIMEOUT_SECONDS)
    recording.minutes(4)
    recording.expect("LossProven", "NodeDown")
    cluster.posthaste("doctor", "--dismiss-losses")
    recording.minutes(1)
    recording.expect("NodeDown")


@scenario(nodes=3)
def leaders_keep_crashing(cluster, recording):
    begin(cluster, recording)
    recording.minutes(13)
    for _ in range(8):
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.start(leader)
        cluster.wait_until_ready()
        recording.minutes(1)
    recording.expect("FrequentElections")


@scenario()
def a_disk_is_slow(cluster, recording):
    begin(cluster, recording)
    cluster.kill(1)
    cluster.start_all(launcher=slow_disk("600ms"))
    for _ in range(5):
        cluster.send("slow")
        recording.minutes(3)
    recording.expect("SlowDisk", "SlowCommits")


@scenario(nodes=3)
def a_disk_hangs(cluster, recording):
    begin(cluster, recording)
    follower = cluster.followers()[0]
    cluster.kill(follower)
    cluster.start(follower, launcher=slow_disk("600s", after=10))
    for _ in range(20):
        work(cluster)
    cluster.wait_for(follower, "is_fit", lambda is_fit: not is_fit)
    recording.minutes(12)
    recording.expect("NodeUnfit")


@scenario(nodes=3)
def one_node_dies_and_then_a_second(cluster, recording):
    begin(cluster, recording)
    leader, (first, second) = cluster.leader(), cluster.followers()
    cluster.kill(first)
    recording.minutes(4, lambda: work(cluster))
    recording.expect("NodeDown")
    cluster.kill(second)
    cluster.wait_for(leader, "has_leader", lambda has_leader: not has_leader)
    recording.minutes(4)
    recording.expect("NodeDown", "NodeDown", "NoLeader")
    cluster.kill(leader)
    recording.minutes(4)
    recording.expect("NodeDown", "NodeDown", "NodeDown", "NoLeader")
    # Service discovery drops them.
    recording.scrapes += [{}] * 4
    recording.expect("TargetsAbsent")


@scenario(nodes=3)
def a_node_listens_at_the_wrong_address(cluster, recording):
    begin(cluster, recording)
    follower = cluster.followers()[0]
    cluster.kill(follower)
    cluster.start(follower, f"--listen={free_address()}")
    recording.minutes(4, lambda: work(cluster))
    recording.expect("NodeCutOff")


@scenario(nodes=3)
def a_removed_node_is_left_running(cluster, recording):
    begin(cluster, recording)
    follower = cluster.followers()[0]
    # The node goes on showing this message, which nobody takes from its copy of the queue.
    cluster.send("orders")
    cluster.wait_for(follower, 'queue_available_messages{queue="orders"}')
    cluster.posthaste("members", "remove", str(follower))
    cluster.wait_for(follower, "has_leader", lambda has_leader: not has_leader)
    recording.minutes(10, lambda: work(cluster))
    recording.expect("NodeCutOff")


@scenario(nodes=3)
def a_node_comes_back_with_a_damaged_log_and_a_wrong_clock(cluster, recording):
    begin(cluster, recording)
    leader, follower = cluster.leader(), cluster.followers()[0]
    cluster.posthaste("send", "kept", MARK)
    work(cluster)
    last = int(cluster.scrape(leader)["posthaste_last_index"])
    cluster.wait_for(follower, "durable_index", lambda index: index >= last)
    work(cluster)
    cluster.wait_for(follower, "durable_index", lambda index: index > last)
    cluster.kill(follower)
    damage_log(cluster.home / str(follower))
    cluster.start(follower, launcher=wrong_clock("-1m"))
    cluster.wait_until_ready()
    cluster.wait_for(follower, "clock_offset_microseconds", lambda offset: offset < -50e6)
    recording.minutes(12)
    recording.expect("DiskDamagesData", "ClockWrong")


@scenario(nodes=3)
def the_workers_stop_and_come_back(cluster, recording):
    begin(cluster, recording)
    recording.minutes(8, lambda: cluster.send("orders"))
    recording.expect("WorkersStopped")
    recording.minutes(1, lambda: work(cluster))
    recording.expect()


@scenario()
def the_only_copy_of_a_message_is_damaged(cluster, recording):
    begin(cluster, recording, "--log-cache-bytes-max=35MiB")
    cluster.posthaste("send", "kept", MARK)
    # These push it out of the cache.
    cluster.posthaste("send", "ballast", "-", stdin=("x" * 1_000_000 + "\n") * 40)
    damage_log(cluster.home / "1")
    cluster.posthaste("browse", "kept", check=False)
    cluster.wait_for(1, "lost_entries")
    recording.minutes(2)
    recording.expect("MessagesLost", "DiskDamagesData")


@scenario()
def a_disk_fills(cluster, recording):
    begin(cluster, recording, "--reserve-bytes=4MiB", "--data-bytes-max=20MiB")

    def store(megabytes):
        cluster.posthaste("send", "ballast", "-", stdin=("x" * 500_000 + "\n") * 2 * megabytes, check=False)

    store(8)
    cluster.wait_for(1, "free_bytes", lambda free: free < 16 << 20)
    recording.minutes(7)
    recording.expect("DiskAlmostFull")
    store(10)
    cluster.wait_for(1, "is_refusing_sends")
    recording.minutes(3)
    recording.expect("DiskAlmostFull", "OutOfDiskSpace")


@scenario()
def a_backlog_fills_its_share_and_then_the_memory(cluster, recording):
    begin(cluster, recording)
    cluster.posthaste("queue", "create", "backlog", "--share=1M")
    cluster.send("backlog", 9_500)
    recording.minutes(7)
    recording.expect("QueueAlmostFull")
    cluster.posthaste("queue", "share", "backlog", "--remove")
    cluster.posthaste("settings", "set", "state_bytes_max=1M")
    recording.minutes(7)
    recording.expect("PoolAlmostFull")
    recording.minutes(20, lambda: cluster.posthaste("send", "backlog", "-", stdin="boots\n" * 100, check=False))
    recording.expect("PoolAlmostFull", "ClusterFull")


@scenario()
def a_cluster_is_down_for_two_hours(cluster, recording):
    cluster.start_all(launcher=wrong_clock("-2h"))
    cluster.posthaste("queue", "create", "orders", "--max-age=1d", "--max-deliveries=5", "--dead-letter=dead")
    for queue in ("orders", "dead", "paused"):
        cluster.send(queue)
    cluster.posthaste("queue", "pause", "paused")
    recording.minutes(12)
    recording.expect()
    cluster.kill(1)
    cluster.start_all()
    cluster.wait_for(1, "is_holding_back_drops")
    recording.minutes(12)
    recording.expect("TimeLeapt", "OldMessages")
    cluster.posthaste("time", "release")
    cluster.posthaste("receive", "orders", "--ack")
    recording.minutes(1)
    recording.expect()


@scenario()
def workers_crash_on_every_message(cluster, recording):
    cluster.start_all()
    cluster.posthaste("queue", "create", "orders", "--max-deliveries=14", "--dead-letter=dead")
    recording.minutes(3, lambda: work(cluster))
    recording.expect()
    cluster.send("orders")
    recording.minutes(13, lambda: lease(cluster, "orders", "1ms"))
    recording.expect("LeasesExpiring")
    lease(cluster, "orders", "1ms")
    cluster.wait_for(1, 'queue_dead_lettered_total{queue="orders"}')
    recording.minutes(1)
    recording.expect("LeasesExpiring", "DeadLetters")
    recording.minutes(16)
    recording.expect()


@scenario()
def a_queue_overflows_and_a_subscriber_is_deleted(cluster, recording):
    cluster.start_all()
    cluster.posthaste("queue", "create", "latest", "--max-messages=3", "--overflow=drop-oldest")
    cluster.posthaste("queue", "create", "billing")
    cluster.posthaste("subscribe", "billing", "shop", "--outlive")
    recording.minutes(3, lambda: cluster.posthaste("publish", "shop", "a hat"))
    recording.expect()
    recording.minutes(1, lambda: cluster.send("latest", 4))
    recording.expect("MessagesDropped")
    cluster.posthaste("queue", "delete", "billing")
    recording.minutes(1, lambda: cluster.posthaste("publish", "shop", "a hat"))
    recording.expect("MessagesDropped", "TopicMissesCopies")


@scenario()
def dropped_messages_exceed_their_budget(cluster, recording):
    begin(cluster, recording)
    cluster.posthaste("settings", "set", "state_bytes_max=1MiB")
    cluster.posthaste("queue", "create", "latest", "--max-bytes=1", "--overflow=drop-oldest")
    recording.minutes(2)
    recording.minutes(1, lambda: cluster.send("latest", 1_000))
    recording.expect("MessagesDropped", "DroppedMessagesEvicted")


@scenario()
def a_subscriber_is_abandoned_and_its_copies_fall_back(cluster, recording):
    cluster.start_all()
    cluster.posthaste("queue", "create", "billing")
    cluster.posthaste("subscribe", "billing", "shop", "--outlive", "--fallback=unbilled")
    recording.minutes(3, lambda: cluster.posthaste("publish", "shop", "a hat"))
    recording.expect()
    cluster.posthaste("queue", "change", "billing", "--abandon-after=1s")
    cluster.wait_for(1, 'undelivered_total{cause="idle_queue"}')
    recording.minutes(1, lambda: cluster.posthaste("publish", "shop", "a hat"))
    recording.expect("IdleQueueDeleted", "TopicUsesFallback")


@scenario()
def a_definitions_file_has_many_queues_and_a_limit_that_would_drop_messages(cluster, recording):
    begin(cluster, recording)
    cluster.send("kept", 2)
    cluster.kill(1)
    file = cluster.home / "definitions.toml"
    file.write_text("[queues]\nkept = { max_messages = 1, overflow = 'drop-oldest' }\n" + "".join(f"q{number} = {{}}\n" for number in range(1_000)))
    cluster.start_all(f"--definitions={file}")
    cluster.wait_for(1, "has_unapplied_definitions")
    recording.minutes(12)
    # promtool would take long over the series of so many empty queues.
    recording.scrapes = [{key: it[key] for key in it if 'queue="q' not in key} for it in recording.scrapes]
    recording.expect("DefinitionsNotApplied", "QueuesUnmonitored")


@scenario()
def a_pause_is_forgotten(cluster, recording):
    begin(cluster, recording)
    cluster.posthaste("queue", "pause", "orders")
    cluster.send("orders")
    recording.minutes(62)
    recording.expect("QueueLeftPaused")


@scenario(secure=True)
def a_certificate_nears_its_end(cluster, recording):
    certificate, key = cluster.home / "certificate.pem", cluster.home / "key.pem"
    cluster.authority = certificate
    cluster.headers = {"Authorization": f"Bearer {cluster.posthaste('pass', 'token').strip()}"}
    for days, alerts in ((15, []), (13, ["CertificateExpiring"])):
        request = f"req -x509 -nodes -days {days} -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=node"
        run("openssl", *request.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key)
        cluster.start_all(f"--tls-certificate={certificate}", f"--tls-key={key}")
        recording.minutes(2)
        recording.expect(*alerts)
        cluster.kill(1)
