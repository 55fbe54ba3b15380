"""Receives calls from several queues, and gives each to an idle process of the pool."""

import asyncio
import functools
import logging
import time
from dataclasses import dataclass, field

from .. import _native
from .._asyncio import AsyncClient
from .._errors import Error
from .._waiting import result_of
from .._worker.coroutines import wait_for_cluster
from . import settlement
from .app import App
from .call import NAME_HEADER
from .execution import Request, UnknownTaskError
from .process import PoolProcess
from .protocol import Outcome
from .provisioning import provision

log = logging.getLogger("posthaste")

_PREFETCH_SECONDS = 0.05
_PREFETCH_MAX = 256
_WAIT_SECONDS_MAX = 1
_RESTART_PAUSE_SECONDS = 1
# The Rust worker requeues what is left this long after the grace period, when the processes have been killed.
_SETTLE_SECONDS_MAX = 2


@dataclass(eq=False)
class _Source:
    """One queue."""

    worker: _native.Worker
    running: dict[int, PoolProcess] = field(default_factory=dict)
    served_at: float = 0
    task_seconds: float = 2 * _PREFETCH_SECONDS
    """A moving average, in which a long task counts as this initial value."""

    def record(self, seconds: float) -> None:
        self.task_seconds += (min(seconds, _Source.task_seconds) - self.task_seconds) / 4


@dataclass(slots=True)
class _Delivery:
    source: _Source
    number: int
    job: _native.Job
    message: _native.Message
    received_at: float


class Supervisor:
    def __init__(self, app: App, path: str, processes: int, lease: float, grace: float) -> None:
        self._app, self._path, self._process_count, self._lease, self._grace = app, path, processes, lease, grace
        self._client = AsyncClient(app._connector)
        self._sources: list[_Source] = []
        self._waiting: asyncio.Queue[_Delivery] = asyncio.Queue()
        self._group = asyncio.TaskGroup()
        self._idle_count = 0
        self._has_started = False
        self._fatal: Exception | None = None
        self.stopping = asyncio.Event()

    async def run(self, queues: list[str]) -> None:
        async with self._client:
            for name in queues:
                await wait_for_cluster(functools.partial(provision, self._app, self._client.queue(name)), self.stopping)
                if self.stopping.is_set():
                    return
            for name in queues:
                worker = _native.Worker(
                    await self._client.queue(name)._queue(),
                    capacity=0,
                    concurrency=self._process_count + _PREFETCH_MAX,
                    lease=self._lease,
                    grace=self._grace + _SETTLE_SECONDS_MAX,
                )
                self._sources.append(_Source(worker))
            log.info("serving %s with %d process(es)", ", ".join(queues), self._process_count)
            async with self._group as group:
                helpers = [group.create_task(self._keep_process()) for _ in range(self._process_count)]
                helpers.append(group.create_task(self._requeue_stalled()))
                await asyncio.wait([group.create_task(self._receive(it)) for it in self._sources])
                for helper in helpers:
                    helper.cancel()
        if self._fatal:
            raise self._fatal

    def stop(self, error: Exception | None = None) -> None:
        """Begins a graceful shutdown, after which `run` raises `error`."""
        self._fatal = self._fatal or error
        self.stopping.set()
        for source in self._sources:
            source.worker.stop()
        while not self._waiting.empty():
            self._waiting.get_nowait().job.release()
        asyncio.get_running_loop().call_later(self._grace, self.kill_running)

    def kill_running(self) -> None:
        for source in self._sources:
            for process in source.running.values():
                process.kill()

    async def _receive(self, source: _Source) -> None:
        while True:
            await result_of(source.worker.ready())
            events = source.worker.take_events()
            for number in source.running.keys() & events["cancelled"]:
                source.running[number].kill()
            for number, (job, message) in events["started"].items():
                if self.stopping.is_set():
                    job.release()
                else:
                    self._waiting.put_nowait(_Delivery(source, number, job, message, time.monotonic()))
            for warning in events["warnings"]:
                log.warning("%s", warning)
            if events["ended"]:
                break
        try:
            await result_of(source.worker.call)
        except Error as error:
            self.stop(error)

    async def _keep_process(self) -> None:
        while not self.stopping.is_set():
            try:
                async with PoolProcess.start(self._path) as process:
                    self._has_started = True
                    while process.is_usable:
                        await self._run(process, await self._next_delivery())
            except OSError as error:
                if not self._has_started and not self.stopping.is_set():
                    return self.stop(error)
                log.warning("cannot start a process: %s", error)
                await asyncio.sleep(_RESTART_PAUSE_SECONDS)

    async def _next_delivery(self) -> _Delivery:
        if not self._waiting.empty():
            return self._waiting.get_nowait()
        self._idle_count += 1
        self._set_capacities()
        try:
            return await self._waiting.get()
        finally:
            self._idle_count -= 1

    async def _run(self, process: PoolProcess, delivery: _Delivery) -> None:
        source, job, message = delivery.source, delivery.job, delivery.message
        if message.cancelled:
            return job.release()
        request = Request.of(message)
        name = request.headers.get(NAME_HEADER)
        task = self._app._tasks.get(name or "")
        if name and not task:
            # A restarted process may have newer code, but the task's limits would be unknown here.
            return settlement.fail(job, message, None, Outcome("unknown", str(UnknownTaskError.named(name))))
        source.running[delivery.number] = process
        source.served_at = started_at = time.monotonic()
        self._set_capacities()
        outcome = await process.run(request, task._time_limit if task else None)
        del source.running[delivery.number]
        source.record(time.monotonic() - started_at)
        is_excused = outcome.kind == "crashed" and (self.stopping.is_set() or message.cancelled)
        if is_excused or outcome.kind == "not_started":
            job.release()
        elif outcome.kind != "succeeded":
            settlement.fail(job, message, task, outcome)
        elif outcome.follow_ups:
            self._group.create_task(settlement.commit(self._client, job, message, task, outcome))
        else:
            job.succeed()

    def _set_capacities(self) -> None:
        # The queues race for an idle process, so the one that has waited longest receives first.
        for source in sorted(self._sources, key=lambda it: it.served_at):
            prefetch = self._process_count * int(_PREFETCH_SECONDS / source.task_seconds)
            source.worker.set_capacity(len(source.running) + self._idle_count + min(prefetch, _PREFETCH_MAX))

    async def _requeue_stalled(self) -> None:
        """Leaves the calls that wait behind a long task to other workers."""
        while True:
            await asyncio.sleep(_WAIT_SECONDS_MAX / 4)
            for _ in range(self._waiting.qsize()):
                delivery = self._waiting.get_nowait()
                if time.monotonic() - delivery.received_at < _WAIT_SECONDS_MAX * 3 / 4:
                    self._waiting.put_nowait(delivery)
                else:
                    delivery.source.task_seconds = _Source.task_seconds
                    self._set_capacities()
                    delivery.job.release()
