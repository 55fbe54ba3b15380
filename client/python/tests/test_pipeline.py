"""Each input becomes exactly one output while nodes and workers are killed."""

import itertools
from concurrent.futures import ThreadPoolExecutor

from support import counts, until

from posthaste.testing import Cluster

INPUTS = 100_000
ROUNDS = 10
WORKERS = [
    """
    async def main():
        async with posthaste.connect(sys.argv[1:], connect_timeout=60) as client:
            async def step(message):
                await client.transaction().ack(message).send("outputs", [*message.json(), message.attempt]).commit()
            await client.queue("inputs").work(step, concurrency=128, lease=3)
    asyncio.run(main())
    """,
    """
    with posthaste.connect(sys.argv[1:], connect_timeout=60) as client:
        def step(message):
            client.transaction().ack(message).send("outputs", [*message.json(), message.attempt]).commit()
        client.queue("inputs").work(step, concurrency=16, lease=3)
    """,
]


def test_each_input_becomes_exactly_one_output(python):
    with Cluster(3) as cluster, cluster.connect(timeout=120) as client, ThreadPoolExecutor() as pool:
        inputs, outputs = client.queue("inputs"), client.queue("outputs")
        outputs.create()
        workers = [python(script, *cluster.addresses) for script in WORKERS]
        producer = pool.submit(lambda: [inputs.enqueue([number]) for number in range(INPUTS)])
        for round, worker in zip(range(ROUNDS), itertools.cycle([0, 1])):
            until(lambda round=round: counts(outputs)[0] > INPUTS * round // (ROUNDS + 1))
            victims = [1, 2, 3] if round == ROUNDS // 2 else [client.leader()]
            assert workers[worker].poll() is None and counts(outputs)[0] < INPUTS
            workers[worker].kill()
            for node in victims:
                cluster.kill(node)
            for node in victims:
                cluster.start(node)
            workers[worker] = python(WORKERS[worker], *cluster.addresses)
        assert len({it.result().id for it in producer.result()}) == INPUTS
        until(lambda: counts(inputs) == (0, 0, 0))

        results = []
        while batch := outputs.receive(4096, lease="1h"):
            results += [it.json() for it in batch]
        assert sorted(number for number, _ in results) == list(range(INPUTS))
        redelivered = sum(attempt > 1 for _, attempt in results)
        print(f"{len(results)} outputs, of which {redelivered} needed another delivery")
        assert redelivered > 0
