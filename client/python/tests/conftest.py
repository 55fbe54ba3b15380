import itertools
import os
import subprocess
import sys
import textwrap

import pytest
from support import TASKS, Module


@pytest.fixture
def client(posthaste_client):
    return posthaste_client


@pytest.fixture
def queue(client):
    queue = client.queue("jobs")
    queue.create()
    return queue


@pytest.fixture
def python():
    """Starts a script in a process of its own, with its output in a pipe."""
    processes = []

    def start(script, *arguments):
        # A shell makes its background jobs ignore SIGINT.
        prelude = "import asyncio, os, posthaste, signal, sys, threading, time\n"
        prelude += "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        command = [sys.executable, "-u", "-c", prelude + textwrap.dedent(script), *arguments]
        processes.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


@pytest.fixture
def module(tmp_path):
    """Starts a module in the test's folder."""
    processes = []

    def start(*arguments):
        processes.append(Module(arguments, tmp_path / f"{len(processes)}.log"))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()
        print(process.args, process.output()[-4_000:], sep="\n")


@pytest.fixture
def worker(module, tmp_path):
    versions = itertools.count(1)

    def start(*flags, more=""):
        (tmp_path / "new").write_text(TASKS + more)
        # Cached bytecode would hide a change of equal length within one second.
        os.utime(tmp_path / "new", (0, next(versions)))
        (tmp_path / "new").replace(tmp_path / "tasks.py")
        return module("posthaste", "worker", "tasks:app", "--processes=1", *flags)

    return start
