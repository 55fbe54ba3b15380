"""Lost answers and killed leaders."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

from cluster import connect, until
from support import Queue, bodies, entries


def test_what_botocore_repeats_on_another_node_takes_effect_once(balancer):
    def repeated(call, **parameters):
        balancer.loses_next_answer = True
        answer = call(**parameters)
        assert answer["ResponseMetadata"]["RetryAttempts"] == 1
        return answer

    sqs = connect(balancer.url, attempts=2)
    queue = Queue(sqs, repeated(sqs.create_queue, QueueName="once")["QueueUrl"])
    sent = [repeated(queue.send), *repeated(queue.send_message_batch, Entries=entries("MessageBody", "aa"))["Successful"]]
    received = queue.receive()
    assert [it["MessageId"] for it in received] == [it["MessageId"] for it in sent]
    repeated(queue.delete, message=received[0])
    assert queue.counts() == (0, 2, 0)


def test_a_message_whose_answer_is_lost_returns_after_its_timeout(balancer):
    queue = Queue.create(connect(balancer.url, attempts=2), VisibilityTimeout="1")
    queue.send()
    balancer.loses_next_answer = True
    assert queue.receive(WaitTimeSeconds=20)[0]["Attributes"]["ApproximateReceiveCount"] == "2"


def test_a_follower_holds_requests_through_a_failover_for_a_client_without_retries(cluster):
    leader, done, jobs = cluster.leader()["node"], [], [str(number) for number in range(100)]
    queue = Queue.create(connect(cluster.url(1 + leader % 3)), FifoQueue="true", ContentBasedDeduplication="true")

    def work():
        while len(done) < len(jobs):
            [message] = queue.receive(1, WaitTimeSeconds=20)
            done.append(message)
            queue.delete(message)

    pool = ThreadPoolExecutor(2)
    both = [pool.submit(work), pool.submit(lambda: [queue.send(job, MessageGroupId="g") for job in jobs[:-1]])]
    until(lambda: len(done) >= 10)
    cluster.kill(leader)
    both[1].result()
    queue.send(jobs[-1], MessageGroupId="g")
    both[0].result()
    cluster.start(leader)
    assert (bodies(done), queue.counts()) == (jobs, (0, 0, 0))


def test_the_sdk_for_javascript_does_each_job_once_while_the_leader_is_killed(cluster):
    leader = cluster.leader()["node"]
    command = ["node", "sdk.cjs", cluster.url(1 + leader % 3), str(cluster.processes[leader].pid)]
    subprocess.run(command, check=True, timeout=180)
    assert cluster.processes[leader].poll() is not None
    cluster.kill(leader), cluster.start(leader)
