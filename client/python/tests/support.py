import asyncio
import functools
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import posthaste

DOCS = Path(__file__).resolve().parents[3] / "docs"

TASKS = """
import ctypes, os, posthaste, signal, subprocess, sys, time
app = posthaste.App(timeout=60)

@app.task(name="run", queue="jobs", retries=1, backoff=(0, 0))
def run(code):
    exec(code)

limited = app.task(run, name="limited", queue="jobs", retries=0, time_limit=1)
other = app.task(run, name="other", queue="other")
"""
HANGS = "print('pids', os.getpid(), subprocess.Popen(['/bin/sleep', '600']).pid, '.'); ctypes.PyDLL(None).sleep(600)"


def call(task, *args):
    return posthaste.NewMessage({"args": args}, headers={"task": task})


def has_ended(pid):
    try:
        os.kill(int(pid), 0)
        # In a container, nobody may reap an orphan.
        return os.path.exists("/proc") and ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except (ProcessLookupError, FileNotFoundError):
        return True


def command(*arguments):
    """Runs the command line, and returns its exit code and all of its output."""
    done = subprocess.run(
        ["posthaste", *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    return done.returncode, done.stdout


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
