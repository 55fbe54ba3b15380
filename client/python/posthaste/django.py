"""A backend for the Tasks API of Django 6.0 and later; see docs/guide/django.md."""

# Django has no type annotations.
# mypy: disable-error-code="import-not-found, import-untyped", allow-subclassing-any

import dataclasses
import functools
import importlib
import inspect
import logging
import os
import socket
import sys
import threading
import traceback
from collections.abc import Awaitable
from datetime import UTC, datetime, timedelta
from typing import Any, cast
from uuid import UUID

from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, signals, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TASK_MIN_PRIORITY, TaskContext, TaskError, TaskResult, TaskResultStatus
from django.tasks.base import Task as DjangoTask
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules

from ._blocking import Client
from ._failures import Snooze, decisive
from ._signatures import signature_of
from ._tasks import codec
from ._tasks.app import LOW_PRIORITY_SUFFIX, App, Task
from ._tasks.arguments import flatten
from ._tasks.call import TaskCall, current_call
from ._types import JobRecord

__all__ = ["Backend", "app", "app_of"]

_OPTIONS = ("NODES", "CREDENTIALS", "NAME", "RETRIES", "TIME_LIMIT", "SOFT_TIME_LIMIT", "IMPORTS", "OPENTELEMETRY")
_ENQUEUED_HEADER = "enqueued-at"
_PRIORITY_HEADER = "django-priority"
_RUN_AFTER_HEADER = "run-after"
_STATUSES = {
    "running": TaskResultStatus.RUNNING,
    "completed": TaskResultStatus.SUCCESSFUL,
    "failed": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}

log = logging.getLogger("posthaste")

app: App
"""The app of the default backend."""

# Django creates a backend for each thread. They share an app, and so its connection.
_apps: dict[str, App] = {}
_lock = threading.RLock()


class Backend(BaseTaskBackend):
    supports_defer = True
    supports_async_task = True
    supports_priority = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        for name in self.options.keys() - _OPTIONS:
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has the unknown option {name!r}; use {', '.join(_OPTIONS)}")
        with _lock:
            self._app = _apps.get(alias) or _apps.setdefault(alias, self._new_app())

    def enqueue(self, task: DjangoTask, args: Any, kwargs: Any) -> TaskResult:
        self.validate_task(task)
        (args, kwargs), now = cast(Any, flatten(normalize_json([args, kwargs]))), timezone.now()
        at, priority = task.run_after, int(task.priority)
        headers = {_PRIORITY_HEADER: priority and str(priority), _RUN_AFTER_HEADER: at and at.isoformat()}
        sender = self._register(task).options(
            queue=task.queue_name + (LOW_PRIORITY_SUFFIX if priority < 0 else ""),
            priority=priority - (TASK_MIN_PRIORITY if priority < 0 else 0),
            at=timezone.make_aware(at, timezone.get_default_timezone()) if at and timezone.is_naive(at) else at,
            headers={_ENQUEUED_HEADER: now.isoformat()} | {name: it for name, it in headers.items() if it},
        )
        result = self._result(task, sender.send(*args, **kwargs).id, now, args, kwargs)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        client = Client(self._app._connector)
        try:
            id = UUID(str(result_id))
        except ValueError:
            raise TaskResultDoesNotExist(result_id) from None
        for queue in self._app._sources(self._app._queues):
            if (record := client.queue(queue).record(id)) and record["task"]:
                return self._result_of(record["task"], record)
        raise TaskResultDoesNotExist(result_id)

    def _result_of(self, name: str, record: JobRecord) -> TaskResult:
        # Whoever may send chooses the name, so it must not choose what is imported.
        known = self._app._tasks.get(name) or app_of(self.alias)._tasks.get(name)
        if not (task := getattr(known and known._function, "django_task", None)):
            raise TaskResultDoesNotExist(record["id"])
        call, history = cast(Any, codec.decode(record["body"].decode())), record["history"]
        queue = record["queue"].removesuffix(LOW_PRIORITY_SUFFIX)
        enqueued_at = _date(record["stored_at_millis"])
        errors = [it["error"] or it["outcome"] for it in history if it["outcome"] not in (None, "completed")]
        if not errors and record["state"] in ("failed", "cancelled"):
            errors = [record["summary"]]
        workers = {it["attempt"]: it["worker"] for it in history}
        result = dataclasses.replace(
            self._result(task, record["id"], enqueued_at, call.get("args", []), call.get("kwargs", {})),
            task=_as_sent(task, record["headers"]).using(queue_name=queue, backend=self.alias),
            status=_STATUSES.get(record["state"], TaskResultStatus.READY),
            started_at=_date(history[0]["started_at_millis"]) if history else None,
            last_attempted_at=_date(history[-1]["started_at_millis"]) if history else None,
            finished_at=_date(record["finished_at_millis"]),
            errors=[TaskError(exception_class_path=_class_path(it or ""), traceback=it) for it in errors],
            worker_ids=[workers.get(it) or "unknown" for it in range(1, record["attempts"] + 1)],
        )
        if record["result_omitted"]:
            log.warning("call %s of %s %s", record["id"], name, record["summary"])
        value = record["result"] and codec.decode(record["result"].decode())
        object.__setattr__(result, "_return_value", value)
        return result

    def _new_app(self) -> App:
        app = App(self.options.get("NODES"), name=self.options.get("NAME"), credentials=self.options.get("CREDENTIALS"))
        app._has_low_priorities = True
        app._loss_hooks.append(self._report_loss)
        # So that queries run on the test's thread, and within its transaction.
        app._run_in_test = lambda work: async_to_sync(_await)(work)
        app._queues.update(dict.fromkeys(sorted(self.queues)))
        if self.options.get("OPENTELEMETRY"):
            importlib.import_module(".opentelemetry", __package__).instrument(app)
        return app

    def _register(self, task: DjangoTask) -> Task[..., object]:
        with _lock:
            if known := self._app._tasks.get(task.module_path):
                return known

            def run(*args: object, **kwargs: object) -> object:
                result = self._started(task, current_call())
                signals.task_started.send(type(self), task_result=result)
                try:
                    value = task.call(*_context_for(result), *args, **kwargs)
                except BaseException as error:
                    if not isinstance(decisive(error), Snooze):
                        signals.task_finished.send_robust(type(self), task_result=_finished(result, None, error))
                    raise
                signals.task_finished.send_robust(type(self), task_result=_finished(result, value, None))
                return value

            async def run_async(*args: object, **kwargs: object) -> object:
                result = self._started(task, current_call())
                await signals.task_started.asend(type(self), task_result=result)
                try:
                    value = await task.acall(*_context_for(result), *args, **kwargs)
                except BaseException as error:
                    if not isinstance(decisive(error), Snooze):
                        failed = _finished(result, None, error)
                        await signals.task_finished.asend_robust(type(self), task_result=failed)
                    raise
                await signals.task_finished.asend_robust(type(self), task_result=_finished(result, value, None))
                return value

            runner = run_async if inspect.iscoroutinefunction(task.func) else run
            # With the function's signature, a call for another version of it is left to a worker that has that one.
            function = functools.partial(task.func, None) if task.takes_context else task.func
            vars(runner).update(__signature__=signature_of(function), django_task=task)
            registered: Task[..., object] = self._app.task(
                runner,
                name=task.module_path,
                # A task of another backend may come here through `using`, but the worker must not serve its queue.
                queue=task.queue_name if task.queue_name in self.queues else min(self.queues, default=task.queue_name),
                retries=self.options.get("RETRIES", 0),
                time_limit=self.options.get("TIME_LIMIT", "10m"),
                soft_time_limit=self.options.get("SOFT_TIME_LIMIT"),
            )
            # Django's arguments are plain JSON, whatever their annotations say.
            registered._parameters = None
            return registered

    def _started(self, task: DjangoTask, call: TaskCall, seconds_ago: float = 0) -> TaskResult:
        started_at, header = timezone.now() - timedelta(seconds=seconds_ago), call.headers.get(_ENQUEUED_HEADER)
        return dataclasses.replace(
            self._result(task, call.id, datetime.fromisoformat(header) if header else None, call.args, call.kwargs),
            status=TaskResultStatus.RUNNING,
            started_at=started_at,
            last_attempted_at=started_at,
            # Django counts attempts by this list. The workers of earlier ones are not recorded.
            worker_ids=["unknown"] * (call.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"],
        )

    def _report_loss(self, call: TaskCall, error: Exception, seconds: float) -> None:
        if task := getattr(self._app._tasks[call.name]._function, "django_task", None):
            result = _finished(self._started(task, call, seconds), None, error)
            signals.task_finished.send_robust(type(self), task_result=result)

    def _result(self, task: DjangoTask, id: str, enqueued_at: datetime | None, args: Any, kwargs: Any) -> TaskResult:
        unset = dict.fromkeys(["started_at", "last_attempted_at", "finished_at"])
        call = {"task": task, "id": id, "args": args, "kwargs": kwargs, "enqueued_at": enqueued_at}
        return TaskResult(backend=self.alias, status=TaskResultStatus.READY, errors=[], worker_ids=[], **call, **unset)


def _as_sent(task: DjangoTask, headers: dict[str, str]) -> DjangoTask:
    """`task` has the options of the first variant that this process has seen."""
    run_after = datetime.fromisoformat(it) if (it := headers.get(_RUN_AFTER_HEADER)) else None
    return dataclasses.replace(task, priority=int(headers.get(_PRIORITY_HEADER, 0)), run_after=run_after)


def _date(millis: int | None) -> datetime | None:
    return None if millis is None else datetime.fromtimestamp(millis / 1_000, UTC if settings.USE_TZ else None)


def _class_path(error: str) -> str:
    """An error begins with the name of its exception, unless the attempt ended with its process or lease."""
    module, _, name = error.partition(" ")[0].removesuffix(":").rpartition(".")
    kind = getattr(sys.modules.get(module or "builtins"), name, None)
    is_known = isinstance(kind, type) and issubclass(kind, BaseException)
    return f"{module or 'builtins'}.{name}" if is_known else "builtins.Exception"


def _context_for(result: TaskResult) -> list[TaskContext]:
    return [TaskContext(task_result=result)] if result.task.takes_context else []


def _finished(result: TaskResult, value: object, error: BaseException | None) -> TaskResult:
    if error is not None:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(TaskError(exception_class_path=path, traceback="".join(traceback.format_exception(error))))
    status = TaskResultStatus.SUCCESSFUL if error is None else TaskResultStatus.FAILED
    result = dataclasses.replace(result, status=status, finished_at=timezone.now())
    object.__setattr__(result, "_return_value", value)
    return result


async def _await(work: Awaitable[None]) -> None:
    await work


def app_of(alias: str) -> App:
    """The app of a backend, with the project's tasks. Django must be set up."""
    backend = task_backends[alias]
    if not isinstance(backend, Backend):
        raise ImproperlyConfigured(f"set TASKS[{alias!r}]['BACKEND'] to 'posthaste.django.Backend'")
    autodiscover_modules("tasks")
    for name in backend.options.get("IMPORTS", ()):
        importlib.import_module(name)
    for module in list(sys.modules.values()):
        for value in list(getattr(module, "__dict__", {}).values()):
            # `isinstance` would evaluate Django's lazy objects.
            if issubclass(type(value), DjangoTask):
                backend._register(value)
    return backend._app


def __getattr__(name: str) -> App:
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return app_of(DEFAULT_TASK_BACKEND_ALIAS)
