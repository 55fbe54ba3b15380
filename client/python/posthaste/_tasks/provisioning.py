"""Prepares a queue for its tasks. Old and new workers run side by side, so nothing is lowered or removed."""

import logging

from .._asyncio import AsyncQueue
from .._errors import DiskFullError, InvalidArgumentError, PermissionDeniedError, QuotaExceededError
from .._types import QueueSettings
from .app import App
from .call import NAME_HEADER

log = logging.getLogger("posthaste")

# For deliveries to workers that were killed, or did not know the task.
_SPARE_DELIVERIES = 20
_SCHEDULE_PREFIX = "task."


async def provision(app: App, queue: AsyncQueue) -> None:
    for step, what in ((_set_limits, "dead-letter queue"), (_set_schedules, "schedules")):
        try:
            await step(app, queue)
        # A full cluster needs its workers most.
        except (PermissionDeniedError, QuotaExceededError, DiskFullError) as error:
            log.warning("cannot set up the %s of queue %s, and continuing: %s", what, queue.name, error)


async def _set_limits(app: App, queue: AsyncQueue) -> None:
    await queue.create(exist_ok=True)
    settings = (await queue.describe())["settings"]
    # Any task can be sent to any queue.
    deliveries = max(task._retries for task in app._tasks.values()) + 1 + _SPARE_DELIVERIES
    wanted: QueueSettings = {
        "max_deliveries": max(settings["max_deliveries"] or 0, deliveries),
        "dead_letter": settings["dead_letter"] or f"{queue.name}.dead",
    }
    if settings | wanted != settings:
        await queue.update(**wanted)
        log.info("queue %s now has the settings %s", queue.name, wanted)


async def _set_schedules(app: App, queue: AsyncQueue) -> None:
    unused = {it["name"] for it in await queue.schedules() if it["name"].startswith(_SCHEDULE_PREFIX)}
    for task in app._tasks.values():
        if task._cron and task.queue == queue.name:
            schedule, headers = queue.schedule(_SCHEDULE_PREFIX + task.name), {NAME_HEADER: task.name}
            unused.discard(schedule.name)
            try:
                await schedule.set(task._cron, {}, tz=task._tz, headers=headers, priority=task._options["priority"])
            except InvalidArgumentError as error:
                raise InvalidArgumentError(f"cannot schedule the task `{task.name}`: {error}") from None
    for name in sorted(unused):
        log.warning(
            "no task has this schedule; if it is obsolete, run: posthaste schedule delete %s %s", queue.name, name
        )
