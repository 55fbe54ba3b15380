"""The program of a pool process. Its arguments are the app, the supervisor's id, and the descriptors of a `Channel`."""

import asyncio
import contextlib
import contextvars
import functools
import logging
import os
import signal
import sys
from collections.abc import Coroutine
from typing import Any

from .. import _native
from .._failures import decisive
from .._native import Request
from .app import App
from .channel import LAST_STARTED, RUNNING, Channel
from .execution import decode_call, execute
from .loader import load_app
from .sharing import SharedLoop

log = logging.getLogger("posthaste")


def main(path: str, supervisor: str, socket: str, notes: str) -> None:
    _native.exit_with_parent(int(supervisor))
    _ignore_stop_signals()
    channel = Channel(int(socket), int(notes))
    app = load_app(path)
    channel.note_stacks()
    with contextlib.closing(asyncio.Runner()) as runner:
        shared = None
        channel.say_alive()
        while request := channel.take_frame():
            if request.loss:
                _report_loss(app, request, *request.loss)
            elif request.is_async:
                shared = shared or SharedLoop(app, channel, runner.get_loop())
                shared.run(request)
            elif not request.is_cancellation:
                _run(app, request, channel, runner)


def _ignore_stop_signals() -> None:
    """A service manager may signal all processes. The programs and forks of a task must not inherit this."""
    numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

    def ignore(*_: object) -> None:
        """Unlike SIG_IGN, a handler does not survive `exec`."""

    def restore() -> None:
        for number in numbers:
            if signal.getsignal(number) is ignore:
                signal.signal(number, signal.SIG_DFL)
        unblock()

    for number in numbers:
        signal.signal(number, ignore)
    block = functools.partial(signal.pthread_sigmask, signal.SIG_BLOCK, numbers)
    unblock = functools.partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, numbers)
    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=restore)


def _run(app: App, request: Request, channel: Channel, runner: asyncio.Runner) -> None:
    def run(coroutine: Coroutine[Any, Any, None]) -> None:
        runner.run(coroutine, context=contextvars.copy_context())

    channel.notes[RUNNING] = channel.notes[LAST_STARTED] = request.number
    try:
        success = execute(*decode_call(app, request.task, request, channel.worker_for(request)), run, is_limited=True)
    except BaseException as error:  # noqa: BLE001 - reported
        # An exit interrupts the event loop, whose tasks must not go on during the next call.
        channel.finish(request, error, spoils_process=not isinstance(decisive(error), Exception))
    else:
        channel.finish(request, success)
    channel.notes[RUNNING] = 0


def _report_loss(app: App, request: Request, reason: str, seconds: float) -> None:
    error = (TimeoutError if "exceeded its time limit" in reason else ChildProcessError)(reason)
    try:
        _, call = decode_call(app, request.task, request)
        for hook in app._loss_hooks:
            hook(call, error, seconds)
    except Exception:
        log.exception("cannot report the end of call %s of %s", request.id, request.task)


if __name__ == "__main__":
    main(*sys.argv[1:])
