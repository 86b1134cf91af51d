"""Paths of objects: keys of maps and elements of lists, from the top of a document down."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeAlias

from crdt.core.actors import ActorTable, Needs
from crdt.core.clock import INDEX_MASK, SEQ_MAX, Dot
from crdt.core.errors import InvalidBytes
from crdt.core.value import DEPTH_MAX, KEY_BYTES_MAX, check_key

Name: TypeAlias = tuple[str, int, int]  # an element of a list: actor and sequence of what put it in, offset in that
Step: TypeAlias = str | Name
WireStep: TypeAlias = (
    str | tuple[int, int, int]
)  # whose an element is: 0 for the operation's author, else a reference, + 1
Path: TypeAlias = str | tuple[WireStep, ...]  # a bare str when it has one key: the shape it travels in

SHORT_KEY = KEY_BYTES_MAX // 4  # as many code points surely fit
OFFSET_MAX = 1 << 20  # no operation puts in as many elements


class Route(tuple[Step, ...]):
    """A path through elements of lists, as handles keep it. It is put in wire steps when an operation is written."""

    __slots__ = ()


def below(path: tuple[Step, ...], step: Step) -> tuple[Step, ...]:
    """The place under ``path`` that ``step`` names."""
    return Route((*path, step)) if path.__class__ is Route or step.__class__ is tuple else (*path, step)


def as_wire(path: tuple[Step, ...]) -> Path:
    """A path in the shape it travels in, but for a ``Route``."""
    return path[0] if len(path) == 1 else path  # type: ignore[return-value]


def is_deep(path: Path) -> bool:
    """Whether a path that travels goes through an element of a list."""
    return path.__class__ is tuple and (path[-1].__class__ is tuple or (len(path) > 2 and tuple in map(type, path)))


def as_keys(path: Path) -> tuple[Any, ...]:
    """A path that goes through no list as its keys."""
    return (path,) if type(path) is str else path  # type: ignore[return-value]


def resolved(steps: Sequence[WireStep], whose: Sequence[str]) -> Route:
    """Steps as everybody names them. ``whose``: the author of the operation, and the actors it refers to."""
    return Route([step if type(step) is str else (whose[step[0]], step[1], step[2]) for step in steps])  # type: ignore[index, misc]


def as_steps(path: Path, whose: Sequence[str]) -> tuple[Step, ...]:
    """A path as its steps, as everybody names them."""
    return resolved(path, whose) if is_deep(path) else as_keys(path)


def whose(by: Dot, refs: Sequence[int], actors: ActorTable) -> list[str]:
    """The author of operation ``by`` and the actors it refers to."""
    names = actors.names
    return [names[by & INDEX_MASK], *(names[index] for index in refs)]


def check_path(path: Path, needs: Needs) -> None:
    """Raise ``InvalidBytes`` unless ``path`` is in the one shape it may travel in; note what must have been seen."""
    if type(path) is str:
        if len(path) > SHORT_KEY and len(path.encode()) > KEY_BYTES_MAX:
            raise InvalidBytes("a key that is too long")
        return
    if len(path) == 2:  # an entry of a map, mostly
        above, key = path[0], path[1]
        if type(above) is type(key) is str and len(above) <= SHORT_KEY and len(key) <= SHORT_KEY:
            return
    if not 1 < len(path) <= DEPTH_MAX or type(path[0]) is not str:
        raise InvalidBytes("a path of no allowed depth")
    check_steps(path, needs)


def check_steps(steps: Sequence[WireStep], needs: Needs) -> None:
    """The same of a part of a path."""
    for step in steps:
        if type(step) is tuple:
            who, seq, offset = step
            if who:
                needs.see(who - 1, seq)
            if who < 0 or not 0 < seq <= SEQ_MAX or not 0 <= offset < OFFSET_MAX:
                raise InvalidBytes("a path through an element of no allowed name")
        elif len(step) > SHORT_KEY:
            try:
                check_key(step)
            except ValueError as wrong:
                raise InvalidBytes(f"a path with {wrong}") from None
