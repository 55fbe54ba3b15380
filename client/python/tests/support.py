import asyncio
import functools
import time
from pathlib import Path

DOCS = Path(__file__).resolve().parents[3] / "docs"


def until(condition):
    """The test's timeout bounds the wait."""
    while not condition():
        time.sleep(0.01)


def counts(queue):
    description = queue.describe()
    return description["available"], description["leased"], description["delayed"]


def in_event_loop(test):
    return functools.wraps(test)(lambda *args, **kwargs: asyncio.run(test(*args, **kwargs)))
