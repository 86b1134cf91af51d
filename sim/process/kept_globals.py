"""Fails a run in which a function of the test finds what another process has left in the globals of the app.

Such a function uses the test's copy of the app. So an app that keeps its data only in memory would pass a crash test,
and one that replicates nothing would have its data on every host.
"""

import sys
from collections.abc import Mapping
from functools import cached_property
from types import ModuleType

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.loop.bound import globals_of
from gossamer.sim.process.app_modules import file_of
from gossamer.sim.process.entry_point import EntryPoint
from gossamer.sim.process.module_state import ModuleState, modules_used_by, names_used_by

VALUES_MAX = 200  # compared in one global. It is done around each turn, to tell the process's changes from others'
NAMES_SHOWN_MAX = 5


class KeptGlobals:
    """The app's globals that outlive the processes of one program."""

    def __init__(self, entry: EntryPoint) -> None:
        self._entry = entry
        self._state: ModuleState | None = None  # of the last process

    def on_start(self, label: str) -> ModuleState | None:
        """Return what the new process has to watch, if anything. Raises ``NotSimulated``."""
        if not self._modules:
            return None
        if self._state is not None and (names := self._state.still_changed()):
            event = f"{label} would start again with what its last process left"
            raise NotSimulated(self._refusal(event, names, "a real restart loses"))
        shared = [module for name, module in [*sys.modules.items()] if self._entry.app.is_shared(name)]
        values = [value for module in shared for value in globals_of(module).values()]
        self._state = ModuleState(self._modules, shared=values, values_max=VALUES_MAX)
        return self._state

    def require_unshared(self, label: str, others: Mapping[str, KeptGlobals]) -> None:
        """Raise ``NotSimulated`` if the code of another program mentions a global that this one has changed."""
        changed = [] if self._state is None else sorted(self._state.changed)
        for other_label, other in others.items() if changed else ():
            if other is not self and other._state is not None:
                mentioned = names_used_by(other._entry.run, other._modules)
                names = [name for name in changed if name.rpartition(".")[2] in mentioned and other._state.has(name)]
                if names:
                    event = f"{other_label} can see what {label} has put"
                    raise NotSimulated(self._refusal(event, names, "real processes do not share"))

    @cached_property
    def _modules(self) -> list[ModuleType]:
        """Those that a start would load anew, if the program were not a function of the test."""
        app = self._entry.app
        used = modules_used_by(self._entry.run, app.is_test) if app.keeps_imported else []
        return [module for module in used if app.reloads(module.__name__, file_of(module), with_package=True)]

    def _refusal(self, event: str, names: list[str], truth: str) -> str:
        modules = [module.__name__ for module in self._modules]
        owners = {max((module for module in modules if name.startswith(f"{module}.")), key=len) for name in names}
        shown = ", ".join(names[:NAMES_SHOWN_MAX]) + (" and more" if len(names) > NAMES_SHOWN_MAX else "")
        first = min(owners)
        share = ", ".join(f'"{owner}"' for owner in sorted(owners))
        return (
            f"{event} in the global {shown}, which {truth}. The app is not loaded anew, since the program is a lambda "
            "or a function of the test, or is given an object that the test has made. Pass the app's own function, "
            f"with plain values, as in {first}.main or partial({first}.main, 80). "
            f"If the global is shared on purpose, pass share=[{share}]"
        )
