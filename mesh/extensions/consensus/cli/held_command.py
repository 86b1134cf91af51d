"""Runs the command of ``gossamer lock`` under a lease. Its parent, the ``guard`` process, ends it before expiry."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.extensions.consensus.base.errors import LeaseLost
from gossamer.transport.system import guard
from gossamer.transport.system.guard_parent import BlockedSignals, start_guard, wait_for_guard

if TYPE_CHECKING:
    from gossamer.mesh.client import Client
    from gossamer.mesh.extensions.consensus.recipes.lease import Lease
    from gossamer.mesh.extensions.consensus.recipes.lock import Lock

LOST = 75  # the exit code; EX_TEMPFAIL of sysexits.h
NOTICE = 0.2  # fraction of the time to live: between the SIGTERM for the command and the end of the lease
REPORTS = 20  # how often the deadline is reported to the guard in one time to live


class HeldCommand:
    """A command that runs under a lock. Create it before any thread starts, since it blocks signals to forward them."""

    def __init__(self, name: str, words: Sequence[str], ttl_s: float) -> None:
        self._name = name
        self._words = words
        self._ttl_s = ttl_s
        self._waiting: asyncio.Task[object] | None = None  # until the lock is held
        self._interrupted_by = 0
        self._is_loss_reported = False
        self._signals = BlockedSignals()

    async def run(self, client: Client, lock: Callable[[], Lock]) -> int:
        """Wait for the lock, run the command, and release the lock. Returns the exit code."""
        loop = asyncio.get_running_loop()
        self._waiting = asyncio.current_task()
        threading.Thread(target=self._receive_signals, args=(loop,), name="signals", daemon=True).start()
        try:
            async with client, lock() as lease:
                self._waiting = None
                return await self._supervise(lease)
        except LeaseLost as loss:
            if self._waiting is not None:
                raise
            if not self._is_loss_reported:
                complain(
                    f"the lease on {self._name!r} was lost before the command had ended: {loss.why}",
                    "another holder may have run beside it, so check its work",
                )
            return LOST
        except asyncio.CancelledError:
            if not self._interrupted_by:
                raise
            return 128 + self._interrupted_by

    def _receive_signals(self, loop: asyncio.AbstractEventLoop) -> None:
        with suppress(RuntimeError):  # the loop is closed
            while True:
                number, is_typed = self._signals.wait()
                loop.call_soon_threadsafe(self._on_signal, number, is_typed)

    def _on_signal(self, number: int, is_typed: bool) -> None:
        if self._waiting is not None:
            self._interrupted_by = number
            self._waiting.cancel()
        elif not is_typed:  # a terminal sends these to the command too
            self._send(f"signal {number:d}")

    def _send(self, line: str) -> None:
        with suppress(OSError):  # it has ended, or is frozen
            self._socket.send(f"{line}\n".encode())

    async def _supervise(self, lease: Lease) -> int:
        def deadline() -> float:
            now = time.monotonic()  # first, so that a pause between the two readings makes the deadline earlier
            return now if lease.lost.is_set() else now + lease.remaining

        async def report() -> None:
            while not await lease.lost.wait(self._ttl_s / REPORTS):
                self._send(f"until {deadline()}")
            self._send(f"until {deadline()}")

        self._socket, theirs = socket.socketpair()
        with self._socket:
            self._socket.setblocking(False)
            guard.adopt_orphans()
            with theirs:
                theirs.set_inheritable(True)
                settings = map(str, (theirs.fileno(), deadline(), NOTICE * self._ttl_s))
                environment = {**guard.environment(), "GOSSAMER_LOCK": self._name, "GOSSAMER_TOKEN": str(lease.token)}
                pid = start_guard([*settings, *self._words], environment)
            reporting = asyncio.create_task(report())
            try:
                code = await asyncio.to_thread(wait_for_guard, pid)
            finally:
                reporting.cancel()
            reports = b""
            with suppress(OSError):
                reports = self._socket.recv(1 << 16)
        if code < 0:  # the guard was killed, and this process has adopted what it guarded
            guard.kill_descendants()
            return 128 - code
        return self._conclude(code, dict(line.partition(" ")[::2] for line in reports.decode().splitlines()))

    def _conclude(self, code: int, reports: dict[str, str]) -> int:
        if "failed" in reports:
            remedy = "give a program, or a script that begins with #!; for a shell command use sh -c '…'"
            complain(f"{self._words[0]}: {reports['failed']}", remedy)
        if "left" in reports:
            complain(
                f"cannot terminate the processes {reports['left']}, which no longer hold the lock {self._name!r}",
                "end them",
            )
        if "late" in reports:
            self._is_loss_reported = True
            complain(
                f"the lease on {self._name!r} was lost or could not be renewed, so the command was ended",
                "gossamer doctor shows whether the voters answer; a longer --ttl outlasts longer faults",
            )
            return LOST
        return code
