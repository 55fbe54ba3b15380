"""The frames between a supervisor and a pool process, which run the same interpreter.

The process sends an empty `Outcome` when it is ready, and then answers each `Request` with one. An empty frame tells it
to exit. After the outcome `crashed` it is replaced.
"""

import marshal
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

LENGTH_BYTES = 8


class Outcome(NamedTuple):
    kind: Literal["succeeded", "failed", "crashed", "rejected", "unknown", "not_started"] = "succeeded"
    reason: str = ""
    retry_seconds: float | None = None
    follow_ups: Sequence[str] = ()


def frame(fields: tuple[Any, ...]) -> bytes:
    data = marshal.dumps(tuple(fields))
    return len(data).to_bytes(LENGTH_BYTES) + data
