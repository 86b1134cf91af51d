"""The path of an object: the keys of maps and the elements of lists that lead to it from the top of a document.

The index of an element changes, so a path has its ``Name`` instead. An operation has it in wire form: a single
key is a bare string, and the actor of a name is a number.
"""

from collections.abc import Sequence
from typing import Any, TypeAlias

from gossamer.crdt.core.actors import ActorTable, Needs
from gossamer.crdt.core.clock import INDEX_MASK, SEQ_MAX, Dot
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.value import DEPTH_MAX, KEY_BYTES_MAX, check_key

Name: TypeAlias = tuple[str, int, int]  # the actor and sequence number of an element's insertion, and its offset
Step: TypeAlias = str | Name
WireStep: TypeAlias = str | tuple[int, int, int]  # the actor is 0 for the operation's author, or a reference plus 1
Path: TypeAlias = str | tuple[WireStep, ...]

SHORT_KEY = KEY_BYTES_MAX // 4  # a key with at most this many code points cannot be too long
OFFSET_MAX = 1 << 20  # an operation inserts fewer elements than this


class Route(tuple[Step, ...]):
    """A path that goes through an element of a list.

    Its wire form has references to actors, which are valid in one change only, so it must be converted for each write.
    A class of its own lets the writer recognise that without looking at each step.
    """

    __slots__ = ()


def below(path: tuple[Step, ...], step: Step) -> tuple[Step, ...]:
    """Return ``path`` with one more step."""
    return Route((*path, step)) if path.__class__ is Route or step.__class__ is tuple else (*path, step)


def as_wire(path: tuple[Step, ...]) -> Path:
    """Return the wire form of a path of keys. A ``Route`` is returned as it is."""
    return path[0] if len(path) == 1 else path  # type: ignore[return-value]


def is_deep(path: Path) -> bool:
    """Whether a path in wire form goes through an element of a list."""
    return path.__class__ is tuple and (path[-1].__class__ is tuple or (len(path) > 2 and tuple in map(type, path)))


def as_keys(path: Path) -> tuple[Any, ...]:
    """Return a path in wire form as a tuple, even if it is a single key."""
    return (path,) if type(path) is str else path  # type: ignore[return-value]


def resolved(steps: Sequence[WireStep], actors: Sequence[str]) -> Route:
    """Convert steps from their wire form. ``actors`` is the result of ``actors_of`` for their operation."""
    route: list[Any] = list(steps)
    for at, step in enumerate(route):
        if type(step) is not str:
            who, seq, offset = step
            route[at] = (actors[who], seq, offset)
    return Route(route)


def as_steps(path: Path, actors: Sequence[str]) -> tuple[Step, ...]:
    """Like ``resolved``, for any path. The result is a ``Route`` only if it goes through a list."""
    return resolved(path, actors) if is_deep(path) else as_keys(path)


def actors_of(by: Dot, refs: Sequence[int], actors: ActorTable) -> list[str]:
    """Return the author of operation ``by``, followed by the actors of its references."""
    names = actors.names
    return [names[by & INDEX_MASK], *(names[index] for index in refs)]


def check_path(path: Path, needs: Needs) -> None:
    """Raise ``InvalidBytes`` unless ``path`` is in wire form, and add its dependencies to ``needs``."""
    if type(path) is str:
        if len(path) > SHORT_KEY and len(path.encode()) > KEY_BYTES_MAX:
            raise InvalidBytes("malformed change: key is too long")
        return
    if len(path) == 2:  # usually an entry of a map
        top_key = path[0]
        key = path[1]
        if type(top_key) is type(key) is str and len(top_key) <= SHORT_KEY and len(key) <= SHORT_KEY:
            return
    if not 1 < len(path) <= DEPTH_MAX or type(path[0]) is not str:
        raise InvalidBytes("malformed change: path depth is out of range")
    check_steps(path, needs)


def check_steps(steps: Sequence[WireStep], needs: Needs) -> None:
    """Like ``check_path``, for a part of a path."""
    for step in steps:
        if type(step) is tuple:
            who, seq, offset = step
            if who:
                needs.see(who - 1, seq)
            if who < 0 or not 0 < seq <= SEQ_MAX or not 0 <= offset < OFFSET_MAX:
                raise InvalidBytes("malformed change: path contains an invalid list element id")
        elif len(step) > SHORT_KEY:
            try:
                check_key(step)
            except ValueError as error:
                raise InvalidBytes(f"malformed change: invalid path: {error}") from None
