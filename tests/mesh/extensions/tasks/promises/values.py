"""The values that generated tasks pass through the engine, by kind."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, reduce
from random import Random
from typing import Any, Literal


@dataclass
class Parcel:
    """Comes back as itself where a function is annotated with it."""

    number: int
    labels: list[str]


@cache
def _noise(size: int) -> bytes:
    return Random(size).randbytes(size)  # compression does not make it small


def _cycle() -> list[Any]:
    found: list[Any] = []
    found.append(found)
    return found


PLAIN: dict[str, Callable[[], Any]] = {
    "small": lambda: ["a", "b"],
    "none": lambda: None,
    "mixed": lambda: {"a": [1, -2.5, None, True], "b": b"\x00\xff", "c": "žluť 🕸"},
    "10 KB": lambda: [_noise(10_000)],
    "96 KiB": lambda: [_noise(96 * 1024 - 20)],
    "400 KB": lambda: [_noise(400_000)],
}
AWKWARD: dict[str, Callable[[], Any]] = {
    "int keys": lambda: {2025: 2, 2026: {7: "x"}},
    "nan": lambda: [float("nan"), float("inf"), -0.0],
    "deep": lambda: reduce(lambda inner, _: [inner], range(40), []),
    "many lists": lambda: [[each] for each in range(20_000)],
    "like a blob": lambda: {"$blob": "blob-0"},
}
ANNOTATED: dict[str, Callable[[], Any]] = {"dataclass": lambda: Parcel(7, ["a", "b"])}
BORDERLINE: dict[str, Callable[[], Any]] = {"huge int": lambda: 2**70, "surrogate": lambda: "\udc80"}  # may be refused
UNSTORABLE: dict[str, Callable[[], Any]] = {"object": object, "cycle": _cycle}
KINDS = PLAIN | AWKWARD | ANNOTATED | BORDERLINE | UNSTORABLE
REFUSABLE = BORDERLINE | UNSTORABLE

# The type for ``returns=``, and the n-th answer that fits it. Successive answers differ.
ANSWERS: dict[str, tuple[Any, Callable[[int], Any]]] = {
    "any": (None, lambda number: [number]),
    "int": (int, lambda number: number),
    "bool | None": (bool | None, lambda number: (True, False)[number % 2]),
    "literal": (Literal["yes", "no", "later"], lambda number: ("yes", "no", "later")[number % 3]),
    "dataclass": (Parcel, lambda number: Parcel(number, [])),
}
UNFIT = "perhaps"  # fits only "any"


def make(kind: str) -> Any:
    """A new value of this kind."""
    return KINDS[kind]()


def is_intact(value: Any, kind: str) -> bool:
    """Whether it equals a value of this kind, in its types too, and with NaN equal to NaN."""
    return repr(value) == repr(make(kind))


def spoil(value: Any) -> None:
    """Change a value in place. The record of a task must not share it."""
    if isinstance(value, Parcel):
        value.labels.append("spoiled")
    elif isinstance(value, list | dict):
        value.clear()
