import asyncio
import functools
import re
import subprocess
import sys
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


def dead_letters(queue):
    """The reasons of the messages in a dead-letter queue."""
    return [queue.failure(it)["reason"] for it in queue.browse()]


class Module(subprocess.Popen):
    """`python -m`, with its output in a file."""

    def __init__(self, arguments, log):
        self.output = log.read_text
        with log.open("ab") as file:
            super().__init__([sys.executable, "-m", *arguments], cwd=log.parent, stdout=file, stderr=file)

    def expect(self, pattern):
        """Waits for output that matches, and returns its groups."""
        until(lambda: self.poll() is not None or re.search(pattern, self.output()))
        found = re.search(pattern, self.output())
        assert found, f"exited without {pattern!r}"
        return found.groups()
