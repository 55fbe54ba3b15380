"""The duty of a container's first process, which inherits every orphan."""

import contextlib
import os
import signal

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def fork_reaper() -> None:
    """Returns in a child. The parent passes signals on to it, reaps orphans, and exits as it does."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    if not (worker := os.fork()):
        # A terminal would signal both, which the worker would take for a second signal.
        os.setsid()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        return

    def forward(number: int, _: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(worker, number)

    for number in _SIGNALS:
        signal.signal(number, forward)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
    while (ended := os.wait())[0] != worker:
        pass
    code = os.waitstatus_to_exitcode(ended[1])
    os._exit(code if code >= 0 else 128 - code)
