"""The forms that a large space can take. Each has its own costs: one long object is not like many small ones."""

from collections.abc import Callable
from random import Random
from typing import NamedTuple

from gossamer import Space
from gossamer.crdt import Map


class Shape(NamedTuple):
    """How to fill a space with one kind of data."""

    what: str
    items: int  # the number that makes about 100 MB
    together: int  # items in one transaction
    write: Callable[[Space, int], object]  # adds the item with this number
    remove: Callable[[Space, int], object]  # removes that item, or a part of it


def _text(number: int, size: int) -> str:
    return f"{number:0{size}}"


def _line(number: int, size: int) -> str:
    """Return a line with one character beyond Latin-1, so that Python stores two bytes for each character."""
    return _text(number, size - 2) + "…\n"


def _append(space: Space, number: int) -> None:
    space.text("all").append(_line(number, 10_000))


def _insert(space: Space, number: int) -> None:
    text = space.text("all")
    text.insert(Random(number).randint(0, len(text)), _line(number, 500))


def _delete(space: Space, number: int) -> None:
    space.delete(f"key-{number}")


def _delete_entry(space: Space, number: int) -> None:
    del space.map("all")[f"key-{number}"]


def _pop(space: Space, number: int) -> None:
    space.list("all").pop(number)


SHAPES = {
    "registers": Shape(
        "registers of 200 bytes", 440_000, 500,
        lambda space, at: space.register(f"key-{at}").set(_text(at, 200)), _delete,
    ),
    "values": Shape(
        "registers of 100 KB", 1_000, 2,
        lambda space, at: space.register(f"key-{at}").set(_text(at, 100_000)), _delete,
    ),
    "map": Shape(
        "entries of 200 bytes in one map", 440_000, 500,
        lambda space, at: space.map("all").update({f"key-{at}": _text(at, 200)}), _delete_entry,
    ),
    "records": Shape(
        "maps with two entries in one map", 300_000, 200,
        lambda space, at: space.map("all").map(f"key-{at}").update({"number": at, "body": _text(at, 270)}),
        _delete_entry,
    ),
    "set": Shape(
        "elements of 220 bytes in one set", 440_000, 500,
        lambda space, at: space.set("all").add(_text(at, 220)),
        lambda space, at: space.set("all").discard(_text(at, 220)),
    ),
    "list": Shape(
        "elements of 220 bytes in one list", 440_000, 500,
        lambda space, at: space.list("all").append(_text(at, 220)), _pop,
    ),
    "feed": Shape(
        "elements of 220 bytes, each at the start of one list", 440_000, 500,
        lambda space, at: space.list("all").insert(0, _text(at, 220)), _pop,
    ),
    "rows": Shape(
        "maps with two entries in one list", 300_000, 100,
        lambda space, at: space.list("all").append(Map).update({"number": at, "body": _text(at, 270)}), _pop,
    ),
    "texts": Shape(
        "texts of 10,000 letters", 10_000, 10,
        lambda space, at: space.text(f"key-{at}").insert(0, _text(at, 10_000)),
        lambda space, at: space.text(f"key-{at}").delete(100, 10),
    ),
    "text": Shape(
        "lines of 10,000 letters, each at the end of one text", 10_000, 10,
        _append, lambda space, at: space.text("all").delete(at * 10_000, 10),
    ),
    "edited": Shape(
        "lines of 500 letters, at random places of one text", 200_000, 100,
        _insert, lambda space, at: space.text("all").delete(at * 500, 10),
    ),
}  # fmt: skip
