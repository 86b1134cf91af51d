"""Describes what each change of the Raft voters can lose, so that commands can ask for confirmation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gossamer.mesh.base.dangers import Danger

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.group.directory import Directory


def bootstrap(directory: Directory, names: Sequence[object], force: bool) -> Danger:
    losses = _discarded(directory, [*directory.groups]) if force else []
    return Danger("voters.founded", {"voters": ", ".join(map(str, names))}, losses)


def addition(name: object) -> Danger:
    return Danger("voters.added", {"name": name})


def removal(directory: Directory, name: object) -> Danger:
    voters = directory.roster(directory.group).voters
    loss = "both of the remaining voters are needed for a majority, so none of them may fail"
    if len(voters) == 2:
        loss = "the remaining voter has the only copy of all locks and linearizable keys"
    return Danger("voters.removed", {"name": name}, [loss] if len(voters) in (2, 3) else [])


def replacement(old: object, new: object) -> Danger:
    losses = [f"{old} discards its copy of the log, and gets a new one"] if old == new else []
    return Danger("voters.replaced", {"name": old, "new": new}, losses)


def choice(directory: Directory, group: str) -> Danger:
    others = [other for other in directory.groups if other != group]
    return Danger("voters.chosen", {"group": group}, _discarded(directory, others))


def recovery(force: bool) -> Danger:
    loss = "recent writes may be lost, and the missing voters must not run"
    return Danger("voters.recovered", {"forced": "yes" if force else None}, [loss])


def _discarded(directory: Directory, groups: Sequence[str]) -> list[str]:
    return [
        f"all keys and locks of the voters {directory.names(directory.roster(group).voters)} are discarded"
        for group in groups
    ]
