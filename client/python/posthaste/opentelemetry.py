"""Traces tasks with OpenTelemetry. Needs the extra `posthaste[opentelemetry]`."""

from collections.abc import Iterator
from contextlib import contextmanager

try:
    from opentelemetry import context, propagate, trace
except ModuleNotFoundError as error:
    error.add_note("to trace tasks, install the package `opentelemetry-api`")
    raise

from ._native import VERSION
from ._tasks.app import App
from ._tasks.call import TaskCall

__all__ = ["instrument"]


def instrument(app: App, *, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Records a span for each send and each attempt, and carries the context between them in headers."""
    tracer = trace.get_tracer("posthaste", VERSION, tracer_provider)

    @contextmanager
    def span(operation: str, kind: trace.SpanKind, call: TaskCall) -> Iterator[None]:
        attributes = {
            "messaging.system": "posthaste",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": call.queue,
        }
        with tracer.start_as_current_span(f"{operation} {call.name}", kind=kind, attributes=attributes) as current:
            try:
                yield
            finally:
                if call.id:
                    current.set_attribute("messaging.message.id", call.id)

    @app.around_send
    @contextmanager
    def trace_send(call: TaskCall) -> Iterator[None]:
        with span("send", trace.SpanKind.PRODUCER, call):
            propagate.inject(call.headers)
            yield

    @app.around_run
    @contextmanager
    def trace_run(call: TaskCall) -> Iterator[None]:
        token = context.attach(propagate.extract(call.headers))
        try:
            with span("process", trace.SpanKind.CONSUMER, call):
                yield
        finally:
            context.detach(token)
