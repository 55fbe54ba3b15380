"""A pool process, as its supervisor sees it."""

import asyncio
import contextlib
import marshal
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator

from .._failures import time_limit_error
from .execution import Request
from .protocol import LENGTH_BYTES, Outcome, frame

# Time for exit handlers, such as the one that exports spans.
_EXIT_SECONDS_MAX = 3
# Time for the killed forks of a dead process to close its socket. Only that close tells whether the request was read.
_CLOSE_SECONDS_MAX = 1


class PoolProcess:
    def __init__(
        self, process: asyncio.subprocess.Process, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._process, self._reader, self._writer = process, reader, writer
        self._is_idle = False
        self.is_usable = True
        self._ended = asyncio.create_task(self._reap())

    @staticmethod
    @contextlib.asynccontextmanager
    async def start(app: str) -> AsyncIterator["PoolProcess"]:
        """Yields a process that has imported the app, and ends it with its group."""
        ours, theirs = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=ours)
        with contextlib.closing(writer):
            with theirs:
                command = [
                    sys.executable,
                    "-u",
                    "-m",
                    f"{__package__}.child",
                    app,
                    str(theirs.fileno()),
                    str(os.getpid()),
                ]
                child = await asyncio.create_subprocess_exec(
                    *command, stdin=asyncio.subprocess.DEVNULL, pass_fds=[theirs.fileno()], start_new_session=True
                )
            process = PoolProcess(child, reader, writer)
            try:
                if (ready := await process._read_outcome()).kind != "succeeded":
                    raise ChildProcessError(f"cannot load `{app}`: {ready.reason}")
                yield process
            finally:
                await process._end()

    async def run(self, request: Request, time_limit: float | None) -> Outcome:
        # The socket of a process that died idle may end before the process is reaped.
        if not self.is_usable or self._reader.at_eof():
            self.kill()
            return Outcome("not_started")
        self._is_idle = False
        self._writer.write(frame(request))
        try:
            async with asyncio.timeout(time_limit):
                outcome = await self._read_outcome()
        except TimeoutError:
            outcome = Outcome("crashed", str(time_limit_error(time_limit or 0)))
        if outcome.kind == "crashed":
            await self._end()
        return outcome

    def kill(self) -> None:
        self.is_usable = False
        if not self._ended.done():
            # macOS denies a signal to a group of zombies.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)

    async def _read_outcome(self) -> Outcome:
        try:
            length = int.from_bytes(await self._reader.readexactly(LENGTH_BYTES))
            outcome = Outcome(*marshal.loads(await self._reader.readexactly(length)))
        except ConnectionError:
            # The process died with the request unread.
            self.kill()
            return Outcome("not_started")
        except EOFError:
            await asyncio.wait([self._ended], timeout=_EXIT_SECONDS_MAX)
            self.kill()
            code = await self._process.wait()
            how = (
                f"exited with code {code}" if code >= 0 else f"was killed by signal {-code} ({signal.strsignal(-code)})"
            )
            return Outcome("crashed", f"the process {how}")
        self._is_idle = True
        return outcome

    async def _reap(self) -> None:
        await self._process.wait()
        self.kill()
        # A fork that has left the group may keep the socket open.
        asyncio.get_running_loop().call_later(_CLOSE_SECONDS_MAX, self._writer.transport.abort)

    async def _end(self) -> None:
        try:
            if self._is_idle and self.is_usable:
                self._writer.write(frame(()))
                await asyncio.wait([self._ended], timeout=_EXIT_SECONDS_MAX)
        finally:
            self.kill()
            await asyncio.wait([self._ended])
