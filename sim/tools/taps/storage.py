"""Records SQL statements, changes of files, and what a power cut has lost of them."""

from __future__ import annotations

import sys
import traceback
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossamer.sim.base.place import is_of_library
from gossamer.sim.machine.file_system import FileSystem
from gossamer.sim.tools.taps.timeline import Timeline

if TYPE_CHECKING:
    from gossamer.sim.world import World


def tap_storage(timeline: Timeline, world: World[Any]) -> None:
    def on_call(kind: str, text: str) -> None:
        timeline.add(kind, text + calling_line())

    def on_power_cut(losses: list[str], files: FileSystem, *_: object) -> None:
        for machine in (node.machine for node in world.nodes if node.machine.files is files):
            for loss in losses:
                timeline.add("loss", loss, machine.name)

    timeline.replace(world.scheduler, "report", on_call)
    timeline.after(FileSystem, "cut_power", on_power_cut)


def calling_line() -> str:
    """Return the app's innermost running line, as a suffix for the text of an event."""
    for frame, line in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == "_run_once":
            break  # a task of a library: the line that has started the event loop would mislead
        file = frame.f_code.co_filename
        if not is_of_library(file):
            return f" · {Path(file).name}:{line}"
    return ""
