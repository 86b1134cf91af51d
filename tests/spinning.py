"""Fails a simulated test in which a mesh without work keeps sending requests.

A node is suspected if it sends one member the same internal request many times in each of several virtual seconds. A
test can cause that on purpose, so a profile function then watches for a second whether the test keeps starting work.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Hashable, Iterator
from inspect import CO_COROUTINE
from types import FrameType
from unittest.mock import patch

import pytest

from gossamer.mesh.messaging.calls.hooks import OWN
from gossamer.mesh.messaging.calls.requests import Direct
from tests import inside

PER_SECOND = 30  # bootstrapping a Raft group polls 20 times a second
SECONDS = 4
WORK_MIN = 3  # operations that the test starts in the watched second
STARTERS = {"run", "run_in", "start", "start_in", "gather", "create_task", "ensure_future"}
NOT_THE_TEST = {"gossamer", *sys.stdlib_module_names}


class Spins:
    """Counts the requests of one test. ``found`` has the names of those that were repeated without work."""

    def __init__(self) -> None:
        self.found: set[str] = set()
        self._second = 0
        self._counts = Counter[Hashable]()  # in this second
        self._streaks: dict[Hashable, int] = {}  # in seconds
        self._work = 0

    def count(self, second: int, name: str, request: Hashable) -> None:
        if second != self._second:
            self._begin(second)
        self._counts[name, request] += 1

    def _begin(self, second: int) -> None:
        self.stop_watching()
        is_unbroken = second == self._second + 1 and self._work < WORK_MIN
        frequent = [key for key, count in self._counts.items() if count >= PER_SECOND and is_unbroken]
        self._streaks = {key: self._streaks.get(key, 0) + 1 for key in frequent}
        self.found.update(name for (name, _), seconds in self._streaks.items() if seconds == SECONDS)
        self._second = second
        self._counts.clear()
        self._work = 0
        if SECONDS - 1 in self._streaks.values():
            sys.setprofile(self._watch)

    def _watch(self, frame: FrameType, event: str, _: object) -> None:
        # A coroutine that resumes is past its first line.
        if event == "call" and frame.f_lineno == frame.f_code.co_firstlineno and _starts_work(frame):
            self._work += 1
            if self._work == WORK_MIN:
                self.stop_watching()

    def stop_watching(self) -> None:
        if sys.getprofile() == self._watch:
            sys.setprofile(None)


def _starts_work(frame: FrameType) -> bool:
    """Sleeping is no work, and neither is what a condition of ``run_until`` reads."""
    module = frame.f_globals.get("__name__", "")
    if frame.f_code.co_flags & CO_COROUTINE:
        return _is_test(frame) or (module.startswith("gossamer.mesh.") and _is_test(frame.f_back))
    return (frame.f_code.co_name in STARTERS or module == "gossamer.mesh.core.blocking") and _is_test(frame.f_back)


def _is_test(frame: FrameType | None) -> bool:
    module = "gossamer" if frame is None else frame.f_globals.get("__name__", "")
    return (
        module.partition(".")[0] not in NOT_THE_TEST
        or ".scenarios." in module
        or module.startswith("gossamer.sim.clients.")
    )


@pytest.fixture(autouse=True)
def spins() -> Iterator[Spins]:
    spins = Spins()
    request = Direct.request

    def counted(self, peer, name, body, *arguments, **options):
        if name.startswith(OWN) and (now_ns := inside.world_ns(self)) is not None:
            spins.count(now_ns // 10**9, name, (id(self), peer, hash(body)))
        return request(self, peer, name, body, *arguments, **options)

    with patch.object(Direct, "request", counted):
        yield spins
    spins.stop_watching()
    assert not spins.found, f"a node without work repeated a request {PER_SECOND} times a second: {sorted(spins.found)}"
