"""Keeps the standard streams of the test usable, whatever programs do to them."""

import sys
from contextlib import suppress
from io import TextIOWrapper
from typing import Any, TextIO

from gossamer.sim.process.modules import own_globals
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, host_stand_in


@host_stand_in(TextIOWrapper, "detach")
def _detach(scheduler: Scheduler, original: Function, stream: TextIOWrapper) -> Any:
    """Only lend the buffer of the test's stream to a program that wraps it anew, as for another encoding."""
    own = own_globals(scheduler)
    is_real = stream in (sys.__stdin__, sys.__stdout__, sys.__stderr__)
    if not is_real and (own is None or not own.attributes.is_of_test(stream)):
        return original(stream)
    stream.flush()
    return stream.buffer


class ReplacedStreams:
    """What the apps of spawned nodes have assigned to ``sys.stdout`` and ``sys.stderr``, which they share."""

    def __init__(self) -> None:
        self._originals: dict[str, TextIO] = {}
        self._replacements: dict[str, object] = {}

    def compare(self, **before: TextIO) -> None:
        """Record which streams were replaced while time passed."""
        for name, stream in before.items():
            if getattr(sys, name) is not stream:
                self._originals.setdefault(name, stream)
                self._replacements[name] = getattr(sys, name)

    def restore(self) -> None:
        for name, replacement in self._replacements.items():
            original = self._originals[name]
            # A real file may share the original's descriptor, and would close that when it is collected.
            if getattr(sys, name) is replacement and not isinstance(replacement, TextIOWrapper):
                with suppress(ValueError):  # the program has detached the original's buffer
                    if not getattr(original, "closed", False):
                        setattr(sys, name, original)
