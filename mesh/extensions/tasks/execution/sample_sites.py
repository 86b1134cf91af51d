"""Finds the recorded value of a ``ctx.now()`` or ``ctx.uuid()`` without a name, also after a deploy has added another.

A call is known by its *site*: the names and texts on its line, and on the lines that have called its function. They are
read from the compiled code, since a deploy replaces the source file while the old code still runs.
"""

from __future__ import annotations

import dis
from collections import defaultdict, deque
from functools import lru_cache
from hashlib import blake2b
from types import CodeType, FrameType
from typing import NamedTuple

DIGEST_BYTES = 8
FRAMES_MAX = 16
ENGINE_PACKAGES = ("mesh", "sim", "asyncio", "concurrent", "threading")


class SampleSite(NamedTuple):
    """The digests of the lines that lead to a call, the outermost first, and the functions that have them."""

    lines: tuple[bytes, ...]
    functions: tuple[CodeType, ...]

    def may_replace(self, recorded: tuple[bytes, ...]) -> bool:
        """Return whether this may be the ``recorded`` site after an edit, since the code no longer has that."""
        for line, old_line, function in zip(self.lines, recorded, self.functions, strict=False):
            if line != old_line:
                return old_line not in _line_digests(function).values()
        return True


def site_of(frame: FrameType | None) -> SampleSite:
    """Return the site of the call that ``frame`` is making."""
    frames: list[FrameType] = []
    while frame is not None and len(frames) < FRAMES_MAX:
        package, _, _ = frame.f_globals.get("__name__", "").partition(".")
        if package in ENGINE_PACKAGES:
            break
        frames.insert(0, frame)
        frame = frame.f_back
    lines = tuple(_line_digests(caller.f_code).get(caller.f_lineno, b"") for caller in frames)
    return SampleSite(lines, tuple(caller.f_code for caller in frames))


@lru_cache(256)
def _line_digests(function: CodeType) -> dict[int | None, bytes]:
    words: dict[int | None, set[str]] = defaultdict(set)
    for instruction in dis.get_instructions(function):
        line = instruction.positions.lineno if instruction.positions else None
        if isinstance(instruction.argval, str):
            words[line].add(instruction.argval)
        elif instruction.opcode in dis.haslocal and isinstance(instruction.argval, tuple):
            # Since Python 3.13, one instruction can name two variables.
            words[line].update(instruction.argval)
    encoded = {line: ascii(sorted(found)).encode() for line, found in words.items()}
    return {line: blake2b(text, digest_size=DIGEST_BYTES).digest() for line, text in encoded.items()}


class RecordedSamples:
    """The numbers of the recorded times or ids of one function that a replay has not used yet."""

    def __init__(self) -> None:
        self._by_site: dict[tuple[bytes, ...], deque[int]] = defaultdict(deque)

    def add(self, lines: tuple[bytes, ...], number: int) -> None:
        self._by_site[lines].append(number)

    def take(self, site: SampleSite) -> int | None:
        """Return the number of the value for a call at ``site``, or None if it needs a new one."""
        numbers = self._by_site.get(site.lines)
        if not numbers:
            edited = (unused for lines, unused in self._by_site.items() if unused and site.may_replace(lines))
            numbers = min(edited, default=None)
        return numbers.popleft() if numbers else None
