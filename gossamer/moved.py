"""Old names of modules, methods and settings since 0.1. They still work, with a ``DeprecationWarning``.

Modules: ``sim.nemesis`` is ``sim.chaos.nemesis``. The finder is asked only for modules that no other one knows. For the
rest there are ``Renamed`` and ``with_old_settings``. ``docs/renamed.md`` lists the names.
"""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from importlib.abc import Loader
else:
    Loader = object  # on Python 3.11 ``importlib.abc`` loads twenty modules, for each command

PACKAGES = ("crdt", "sim", "mesh.gateway", "mesh.messaging", "mesh.state")  # whose modules moved into folders
RENAMED = {  # modules that also have another name now, by package
    "crdt": {
        "cells": "types.set_elements", "rows": "types.counter_rows", "sets": "types.add_wins_set",
        "plain": "engine.json_values", "strict": "types.remove_wins_set",
    },
    "mesh.cli": {"news": "event_lines", "stage": "demo_nodes"},
    "mesh.keepers": {"following": "watches", "lazy": "shards", "archive": "shard"},
    "mesh.messaging": {
        "called": "content.received", "cause": "content.trace", "context": "content.metadata",
        "direct": "calls.requests", "faults": "content.failures", "feed": "calls.stream_sender",
        "letter": "durable.message", "mortal": "routing.expiry", "offer": "calls.upload", "once": "calls.idempotency",
        "reach": "routing.link_on_demand", "returned": "content.answer_type", "stream": "calls.stream_reader",
    },
    "mesh.protocol": {"tellers": "frame_sources"},
    "mesh.state": {
        "aside": "base.early_frames", "batch": "disk.other_records", "compaction": "replica.folding",
        "evidence": "replica.fork_proof", "lost": "replica.rejected_writes", "room": "base.services",
        "sealer": "replica.signer", "storage": "disk.memory", "transfers": "intake.snapshot_transfers",
    },
    "sim": {
        "course": "running", "patience": "loop.step_timeout", "points": "chaos.crash_points",
        "suite": "loop.signatures",
        "wording": "tools.message_text",
    },
    "transport": {
        "admission": "mesh_keys", "audit": "repeated_refusals", "door": "connection_limits", "rounds": "dial_attempts",
        "schedule": "reconnect",
    },
}  # fmt: skip
RENAMED["transport.discovery"] = {
    "multicast": "multicast_sockets", "scout": "lan_multicast", "scoutcore": "lan_multicast_core",
}  # fmt: skip
RENAMED |= {f"mesh.{package}": RENAMED[package] for package in ("transport", "transport.discovery")}
MOVED = {  # modules that are in another package now
    f"mesh.agents.tasks.{name}": f"mesh.{'agents' if name == 'cron' else 'tasks'}.{name}"
    for name in ("context", "cron", "errors", "handle", "listing", "status")
}
MOVED |= {
    f"mesh.{name}": f"mesh.{folder}.{name}"
    for folder, names in {
        "base": "callbacks dispatch errors messages own_loop reader wire",
        "core": "blocking config delivery diagnosis handles listening membership messenger runtime serving timers",
    }.items()
    for name in names.split()
}
MOVED |= {
    f"mesh.cli.{old}": f"mesh.control.{new}"
    for old, new in {
        "answers": "node_requests", "control": "connection", "data_directories": "data_directories",
        "desk": "node_requests", "errors": "errors", "places": "data_directories", "requests": "requests",
        "server": "server", "version": "version",
    }.items()
}  # fmt: skip
MOVED |= {
    "mesh.cli.task_answers": "mesh.tasks.control",
    "mesh.external_agents": "mesh.node",
    "mesh.hosting": "mesh.node",
    "mesh.state.config": "mesh.base.state_config",
    "sim.checkers.convergence": "sim.convergence",
    "sim.checkers.verdict": "sim.base.verdict",
}
INSIDE = frozenset({"gossamer", "mesh", "crdt", "sim", "dataclasses"})  # where no program is warned


class _Old(Loader):
    def __init__(self, new: str) -> None:
        self._new = new

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        warnings.warn(f"{module.__name__} is now {self._new}", DeprecationWarning, stacklevel=2)
        sys.modules[module.__name__] = import_module(self._new)


class _Moved:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in MOVED:
            return ModuleSpec(fullname, _Old(MOVED[fullname]))
        if any(each.startswith(f"{fullname}.") for each in MOVED):
            return ModuleSpec(fullname, None, is_package=True)
        package, _, name = fullname.rpartition(".")
        new = RENAMED.get(package, {}).get(name)
        if new is not None:
            return ModuleSpec(fullname, _Old(f"{package}.{new}"))
        if package in PACKAGES:
            for folder in path or ():
                for home in Path(folder).glob(f"*/{name}.py"):
                    return ModuleSpec(fullname, _Old(f"{package}.{home.parent.name}.{name}"))
        return None


sys.meta_path.append(_Moved())

T = TypeVar("T")


def warn_renamed(old: str, new: str) -> None:
    """Warn at the line of the program that uses the old name."""
    frame, depth = sys._getframe(1), 2
    while frame.f_back is not None and frame.f_globals.get("__name__", "").partition(".")[0] in INSIDE:
        frame, depth = frame.f_back, depth + 1
    warnings.warn(f"{old} is now {new}", DeprecationWarning, stacklevel=depth)


class Renamed:
    """The old name of an attribute or method: ``lost = Renamed("rejected_writes")`` in the class."""

    def __init__(self, new: str, old: str = "") -> None:
        self._new, self._old = new, old

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = name

    def __get__(self, thing: Any, owner: type) -> Any:
        warn_renamed(f"{owner.__name__}.{self._old}", self._new)
        return getattr(owner if thing is None else thing, self._new)


def with_old_settings(**names: str) -> Callable[[type[T]], type[T]]:
    """Let a dataclass of settings accept and have them under old names too: ``old="new"``."""

    def decorate(cls: type[T]) -> type[T]:
        create: Any = cls.__init__

        def __init__(self: T, **settings: Any) -> None:
            for old in names.keys() & settings.keys():
                warn_renamed(f"{cls.__name__}({old}=…)", names[old])
                settings[names[old]] = settings.pop(old)
            create(self, **settings)

        signature = inspect.signature(create)
        others = inspect.Parameter("old_names", inspect.Parameter.VAR_KEYWORD)
        __init__.__signature__ = signature.replace(  # type: ignore[attr-defined]
            parameters=[*signature.parameters.values(), others]
        )
        cls.__init__ = __init__  # type: ignore[method-assign, assignment]
        for old, new in names.items():
            setattr(cls, old, Renamed(new, old))
        return cls

    return decorate
