"""One call of a task, and the hooks around it."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeAlias

from .._errors import FailedPreconditionError
from .._native import NewMessage
from .._types import Tenant

NAME_HEADER = "task"
_PROGRESS_BYTES_MAX = 128


@dataclass(slots=True)
class TaskCall:
    """A call that is being sent or run."""

    name: str
    queue: str
    args: Sequence[Any]
    kwargs: dict[str, Any]
    headers: dict[str, str]
    id: str = ""
    """The id of its message. In a send hook it is set once the send has succeeded, and never for a follow-up."""
    attempt: int = 0
    """The number of the delivery, from 1. It is 0 in a send hook."""
    topic: str | None = None
    """The topic to which its message was published, if any."""
    subject: str | None = None
    """The subject of that message."""
    tenant: Tenant | None = None
    """Whose call it is. A send hook may change it. In a running call it is a string."""
    # `None` unless the task is running.
    _follow_ups: "list[Output] | None" = field(default=None, init=False, repr=False)
    _worker: "Worker | None" = field(default=None, init=False, repr=False, compare=False)

    def progress(self, text: object) -> None:
        """Shows the first 128 bytes of `text` in the call's record, within a second. It may be called often."""
        if self._worker and self._follow_ups is not None:
            self._worker.report_progress(str(text)[:_PROGRESS_BYTES_MAX].encode(errors="replace").decode())

    @property
    def cancelled(self) -> bool:
        """Whether the call was cancelled. It should then raise any exception: if it returns, it has completed."""
        return bool(self._worker and self._worker.is_cancelled())


class Worker(NamedTuple):
    """What runs a call."""

    report_progress: Callable[[str], object]
    is_cancelled: Callable[[], bool]


class Success(NamedTuple):
    follow_ups: "list[Output]"
    result: bytes | str | None
    """The encoded return value, or why it cannot be stored."""


Output: TypeAlias = tuple[str, bool, NewMessage]
"""A destination, whether that is a topic, and a message."""
LossHook: TypeAlias = Callable[[TaskCall, Exception, float], None]
"""Gets an attempt that ended with its process, in the next process, with the cause and the seconds that it took."""
Hook: TypeAlias = Callable[[TaskCall], AbstractContextManager[object]]

running_call: ContextVar[TaskCall] = ContextVar("posthaste_call")


def current_call() -> TaskCall:
    """The call for which the current task is running."""
    if call := running_call.get(None):
        return call
    raise FailedPreconditionError("no task is running here; send the task, and run it with a worker or run_tasks()")


def within(hooks: Sequence[Hook], call: TaskCall) -> AbstractContextManager[None]:
    return _nested(hooks, call) if hooks else nullcontext()


@contextmanager
def _nested(hooks: Sequence[Hook], call: TaskCall) -> Iterator[None]:
    failure = None
    with hooks[0](call):
        try:
            with within(hooks[1:], call):
                yield
        except BaseException as error:
            failure = error
            raise
    # The hook has suppressed it, which would confirm a send or a job that has failed.
    if failure is not None:
        raise failure
