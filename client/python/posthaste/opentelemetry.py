"""Traces tasks with OpenTelemetry. Needs the extra `posthaste[opentelemetry]`."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

try:
    from opentelemetry import context, propagate, trace
except ModuleNotFoundError as error:
    error.add_note("to trace tasks, install the package `opentelemetry-api`")
    raise

from ._failures import Snooze
from ._native import VERSION
from ._tasks.app import App
from ._tasks.call import TaskCall

__all__ = ["instrument"]


def instrument(app: App, *, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Records a span for each send and each attempt, and carries the context between them in headers."""
    tracer = trace.get_tracer("posthaste", VERSION, tracer_provider)

    @contextmanager
    def span(operation: str, kind: trace.SpanKind, call: TaskCall, start_time: int | None = None) -> Iterator[None]:
        attributes = {
            "messaging.system": "posthaste",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": call.queue,
            "messaging.posthaste.task": call.name,
        }
        name = f"{operation} {call.queue}"
        snooze = None
        with tracer.start_as_current_span(name, kind=kind, attributes=attributes, start_time=start_time) as current:
            try:
                yield
            except Snooze as wish:
                snooze = wish
            except BaseException as error:
                module = type(error).__module__
                current.set_attribute("error.type", f"{module}.{type(error).__qualname__}".removeprefix("builtins."))
                current.set_status(trace.StatusCode.ERROR)
                raise
            finally:
                if call.id:
                    current.set_attribute("messaging.message.id", call.id)
        # Within the span, it would be recorded as an error.
        if snooze:
            raise snooze

    @app.around_send
    @contextmanager
    def trace_send(call: TaskCall) -> Iterator[None]:
        with span("send", trace.SpanKind.PRODUCER, call):
            propagate.inject(call.headers)
            yield

    @contextmanager
    def trace_attempt(call: TaskCall, start_time: int | None = None) -> Iterator[None]:
        token = context.attach(propagate.extract(call.headers))
        try:
            with span("process", trace.SpanKind.CONSUMER, call, start_time):
                yield
        finally:
            context.detach(token)

    def trace_loss(call: TaskCall, error: Exception, seconds: float) -> None:
        with suppress(type(error)), trace_attempt(call, time.time_ns() - int(seconds * 1e9)):
            raise error

    app.around_run(trace_attempt)
    app._loss_hooks.append(trace_loss)
