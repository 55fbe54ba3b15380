"""The program of a pool process. Its arguments are the app, its socket's descriptor and the supervisor's id."""

import asyncio
import contextlib
import functools
import logging
import marshal
import os
import signal
import socket
import sys

from .. import _native
from .._failures import Reject, Retry, decisive, reason_of
from .app import App
from .call import NAME_HEADER
from .execution import Request, UnknownTaskError, execute
from .loader import load_app
from .protocol import LENGTH_BYTES, Outcome, frame

log = logging.getLogger("posthaste")


def main(path: str, descriptor: str, supervisor: str) -> None:
    _native.exit_with_parent(int(supervisor))
    _ignore_stop_signals()
    os.set_inheritable(int(descriptor), False)
    with socket.socket(fileno=int(descriptor)) as channel:
        app = load_app(path)
        try:
            _serve(app, channel)
        except (ConnectionError, EOFError):
            # The supervisor has died, and an exit would end the watchdog before it kills what tasks have left behind.
            os.killpg(0, signal.SIGKILL)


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


def _serve(app: App, channel: socket.socket) -> None:
    with channel.makefile("rb") as requests, contextlib.closing(asyncio.Runner()) as runner:
        channel.sendall(frame(Outcome()))
        while fields := marshal.loads(requests.read(int.from_bytes(requests.read(LENGTH_BYTES)))):
            channel.sendall(frame(_run(app, Request(*fields), runner)))


def _run(app: App, request: Request, runner: asyncio.Runner) -> Outcome:
    process = os.getpid()
    try:
        outcome = Outcome(follow_ups=execute(app, request, runner))
    except UnknownTaskError as error:
        outcome = Outcome("unknown", str(error))
    except BaseException as error:
        if os.getpid() != process:
            raise
        cause = decisive(error)
        if isinstance(cause, Retry):
            return Outcome("failed", reason_of(cause), cause.seconds)
        log.exception("call %s of %s raised an exception", request.id, request.headers.get(NAME_HEADER))
        # An exit interrupts the event loop, whose tasks must not go on during the next call.
        if not isinstance(cause, Exception):
            return Outcome("crashed", reason_of(cause))
        outcome = Outcome("rejected" if isinstance(cause, Reject) else "failed", reason_of(cause))
    # The copy of a task that has forked must not answer too.
    if os.getpid() != process:
        os._exit(0)
    return outcome


if __name__ == "__main__":
    main(*sys.argv[1:])
