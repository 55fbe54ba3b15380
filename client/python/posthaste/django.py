"""A backend for the Tasks API of Django 6.0 and later; see docs/guide/tasks.md."""

# Django has no type annotations.
# mypy: disable-error-code="import-not-found, import-untyped", allow-subclassing-any

import dataclasses
import functools
import importlib
import inspect
import os
import socket
import sys
import threading
import traceback
from datetime import datetime
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, signals, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TASK_MIN_PRIORITY, TaskContext, TaskError, TaskResult, TaskResultStatus
from django.tasks.base import Task as DjangoTask
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules

from ._tasks.app import App, Task
from ._tasks.call import current_call

__all__ = ["Backend", "app", "app_of"]

_OPTIONS = ("NODES", "CREDENTIALS", "RETRIES", "TIME_LIMIT", "IMPORTS", "OPENTELEMETRY")
_ENQUEUED_HEADER = "enqueued-at"

app: App
"""The app of the default backend."""

# Django creates a backend for each thread. They share an app, and so its connection.
_apps: dict[str, App] = {}
_lock = threading.RLock()


class Backend(BaseTaskBackend):
    supports_defer = True
    supports_async_task = True
    supports_priority = True
    supports_get_result = False

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        for name in self.options.keys() - _OPTIONS:
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has the unknown option {name!r}; use {', '.join(_OPTIONS)}")
        with _lock:
            self._app = _apps.get(alias) or _apps.setdefault(alias, self._new_app())

    def enqueue(self, task: DjangoTask, args: Any, kwargs: Any) -> TaskResult:
        self.validate_task(task)
        args, kwargs, now = normalize_json(args), normalize_json(kwargs), timezone.now()
        at = task.run_after
        sender = self._register(task).options(
            queue=task.queue_name,
            priority=int(task.priority) - TASK_MIN_PRIORITY,
            at=timezone.make_aware(at, timezone.get_default_timezone()) if at and timezone.is_naive(at) else at,
            headers={_ENQUEUED_HEADER: now.isoformat()},
        )
        result = self._result(task, sender.send(*args, **kwargs).id, now, args, kwargs)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _new_app(self) -> App:
        app = App(self.options.get("NODES"), credentials=self.options.get("CREDENTIALS"))
        app._queues.update(dict.fromkeys(sorted(self.queues)))
        if self.options.get("OPENTELEMETRY"):
            importlib.import_module(".opentelemetry", __package__).instrument(app)
        return app

    def _register(self, task: DjangoTask) -> Task[..., object]:
        with _lock:
            if known := self._app._tasks.get(task.module_path):
                return known

            def run(*args: object, **kwargs: object) -> object:
                return self._run(task, args, kwargs)

            # With the function's signature, a call for another version of it is left to a worker that has that one.
            function = functools.partial(task.func, None) if task.takes_context else task.func
            vars(run)["__signature__"] = inspect.signature(function, follow_wrapped=False)
            # A task of another backend may come here through `using`, but the worker must not serve its queue.
            queue = task.queue_name if task.queue_name in self.queues else min(self.queues, default=task.queue_name)
            retries, time_limit = self.options.get("RETRIES", 0), self.options.get("TIME_LIMIT", "10m")
            return self._app.task(run, name=task.module_path, queue=queue, retries=retries, time_limit=time_limit)

    def _run(self, task: DjangoTask, args: Any, kwargs: Any) -> object:
        call, now = current_call(), timezone.now()
        enqueued_at = call.headers.get(_ENQUEUED_HEADER)
        result = dataclasses.replace(
            self._result(task, call.id, datetime.fromisoformat(enqueued_at) if enqueued_at else None, args, kwargs),
            status=TaskResultStatus.RUNNING,
            started_at=now,
            last_attempted_at=now,
            # Django counts attempts by this list. The workers of earlier ones are not recorded.
            worker_ids=["unknown"] * (call.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"],
        )
        signals.task_started.send(type(self), task_result=result)
        try:
            value = task.call(*([TaskContext(task_result=result)] if task.takes_context else []), *args, **kwargs)
        except BaseException as error:
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            result.errors.append(TaskError(exception_class_path=path, traceback=traceback.format_exc()))
            self._finish(result, TaskResultStatus.FAILED, None)
            raise
        self._finish(result, TaskResultStatus.SUCCESSFUL, value)
        return value

    def _finish(self, result: TaskResult, status: TaskResultStatus, value: object) -> None:
        result = dataclasses.replace(result, status=status, finished_at=timezone.now())
        object.__setattr__(result, "_return_value", value)
        signals.task_finished.send_robust(type(self), task_result=result)

    def _result(self, task: DjangoTask, id: str, enqueued_at: datetime | None, args: Any, kwargs: Any) -> TaskResult:
        unset = dict.fromkeys(["started_at", "last_attempted_at", "finished_at"])
        call = {"task": task, "id": id, "args": args, "kwargs": kwargs, "enqueued_at": enqueued_at}
        return TaskResult(backend=self.alias, status=TaskResultStatus.READY, errors=[], worker_ids=[], **call, **unset)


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
