"""Random edits of every value type, which can be made alike in a space and in a plain document.

Each *kind* of edit has the key of the same name. There are few names below it, so that concurrent edits often collide.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Annotated, Any, NamedTuple

from gossamer import Counter, Text
from gossamer.crdt import Map, ObjectRemoved

NAMES = "ab"
TABLES = ("table", "trash")


@dataclass
class Line:
    id: str = ""
    amount: Annotated[int, Counter] = 0
    note: Annotated[str, Text] = ""


@dataclass
class Order:
    title: str = ""
    count: Annotated[int, Counter] = 0
    remark: Annotated[str, Text] = ""
    stops: list[str] = field(default_factory=list)
    tags: set[str] = field(default_factory=set)
    legs: dict[str, list[str]] = field(default_factory=dict)
    lines: list[Line] = field(default_factory=list)


class Choice(NamedTuple):
    """All that an edit depends on, besides what the document shows."""

    kind: str
    seed: float
    new: str  # a character that no other edit writes
    rights: int  # the most that it may take from the bounded counter


class Done(NamedTuple):
    """What an edit did, and to which name below its key."""

    verb: str
    name: str = ""


def table_of(doc: Any, kind: str) -> Any:
    return doc.table(kind, Order, trash=kind == "trash")


def view(doc: Any, kind: str) -> Any:
    if kind == "trash":
        table = doc.table(kind, Order)  # ``trash=True`` would be an edit, since the table stores it
        return dict(table.items()), list(table.deleted())
    if kind == "table":
        return dict(table_of(doc, kind).items())
    return doc.get(kind)


def fill(doc: Any, kind: str) -> None:
    """Write the first values, so that there is something to remove."""
    if kind == "text":
        doc.text(kind).append("abcdefgh")
    elif kind == "list":
        doc.list(kind).extend(list("abcdef"))
    elif kind == "bounded":
        doc.map(kind).bounded_counter("stock").increment(5)
    for name in NAMES:
        if kind == "objects":
            doc.list(kind).append(Map).text("note").append("abc")
        elif kind in ("add-wins set", "remove-wins set"):
            doc.set(kind, remove_wins=kind == "remove-wins set").add(name)
        elif kind == "counters":
            doc.map(kind).counter(name).increment(5)
        elif kind == "nested":
            doc.map(kind).map(name).list("list").extend(list("abcd"))
            doc.map(kind).map(name).text("text").append("abcd")
        elif kind in TABLES:
            table_of(doc, kind)[name] = new_order(name)


def new_order(new: str) -> Order:
    return Order(
        new, 1, f"{new} one two three", [new, "b", "c", "d"], {new}, {"out": [new, "e"]}, [Line(new, 1, "abc")]
    )


def splice(items: Any, rng: Random, new: str) -> Done:
    """Remove, replace or insert at a random place."""
    at = rng.randint(0, len(items))
    removed = min(rng.choice((0, 0, 1, 2, 3)), len(items) - at)
    if removed:
        del items[at : at + removed]
    if not removed or rng.random() < 0.4:
        items.insert(at, new)
    return Done("remove" if removed else "write")


def edit_text(doc: Any, choice: Choice, rng: Random) -> Done:
    return splice(doc.text(choice.kind), rng, choice.new)


def edit_list(doc: Any, choice: Choice, rng: Random) -> Done:
    items = doc.list(choice.kind)
    if rng.random() < 0.2 and len(items) > 1:
        items.move(*rng.sample(range(len(items)), 2))
        return Done("move")
    return splice(items, rng, choice.new)


def edit_objects(doc: Any, choice: Choice, rng: Random) -> Done:
    items = doc.list(choice.kind)
    draw = rng.random()
    if len(items) < 2 or draw < 0.1:
        items.insert(rng.randint(0, len(items)), Map)["name"] = choice.new
        return Done("insert")
    at = rng.randrange(len(items))
    if draw < 0.4:
        del items[at]
        return Done("remove")
    if draw < 0.5:
        items.move(at, rng.randrange(len(items)))
        return Done("move")
    if draw < 0.65:
        items.map(at)[rng.choice(NAMES)] = choice.new
    elif draw < 0.8:
        items.map(at).counter("votes").increment()
    else:
        with suppress(ObjectRemoved):  # an item that only a concurrent write has kept ends with its last character
            splice(items.map(at).text("note"), rng, choice.new)
    return Done("write")


def edit_set(doc: Any, choice: Choice, rng: Random) -> Done:
    elements = doc.set(choice.kind, remove_wins=choice.kind == "remove-wins set")
    name = rng.choice(NAMES)
    if rng.random() < 0.5:
        elements.discard(name)
        return Done("remove", name)
    elements.add(name)
    return Done("write", name)


def edit_flags(doc: Any, choice: Choice, rng: Random) -> Done:
    flags = doc.map(choice.kind)
    name = rng.choice(("disable wins", "disable wins", "enable wins"))
    flag = flags.flag(name, disable_wins=name == "disable wins")
    draw = rng.random()
    if draw < 0.5:
        flag.enable()
        return Done("write", name)
    if draw < 0.85:
        flag.disable()
    else:
        flags.pop(name, None)
    return Done("remove", name)


def edit_registers(doc: Any, choice: Choice, rng: Random) -> Done:
    registers = doc.map(choice.kind)
    name = rng.choice(("single", "multi"))
    if rng.random() < 0.3:
        registers.pop(name, None)
        return Done("remove", name)
    register = registers.register(name) if name == "single" else registers.multi_value(name)
    register.set(choice.new)
    return Done("write", name)


def edit_counters(doc: Any, choice: Choice, rng: Random) -> Done:
    counters = doc.map(choice.kind)
    name = rng.choice(NAMES)
    if rng.random() < 0.4 and name in counters:
        del counters[name]
        return Done("remove", name)
    counters.counter(name).increment(rng.randint(1, 9))
    return Done("write", name)


def edit_bounded(doc: Any, choice: Choice, rng: Random) -> Done:
    counters = doc.map(choice.kind)
    draw = rng.random()
    if draw < 0.3 and "stock" in counters:
        del counters["stock"]
        return Done("remove")
    if draw < 0.6 and choice.rights:
        counters.bounded_counter("stock").decrement(rng.randint(1, choice.rights))
    else:
        counters.bounded_counter("stock").increment(rng.randint(1, 9))
    return Done("write")


def edit_nested(doc: Any, choice: Choice, rng: Random) -> Done:
    """Edit or delete a map with a list, a text and a remove-wins set."""
    name = rng.choice(NAMES)
    inner = doc.map(choice.kind).map(name)
    draw = rng.random()
    if draw < 0.25:
        doc.map(choice.kind).pop(name, None)
        return Done("remove", name)
    if draw < 0.5:
        splice(inner.list("list"), rng, choice.new)
    elif draw < 0.75:
        splice(inner.text("text"), rng, choice.new)
    elif draw < 0.9:
        inner.set("set", remove_wins=True).add(rng.choice(NAMES))
    else:
        inner.set("set", remove_wins=True).discard(rng.choice(NAMES))
    return Done("write", name)


def edit_table(doc: Any, choice: Choice, rng: Random) -> Done:
    table = table_of(doc, choice.kind)
    id = rng.choice("aab")
    draw = rng.random()
    if choice.kind == "trash" and id in table.deleted() and draw < 0.7:
        if draw < 0.2:
            table.empty_trash()
            return Done("empty", id)
        table.undelete(id)
        return Done("undelete", id)
    if id not in table or draw < 0.05:
        table[id] = new_order(choice.new)
        return Done("store", id)
    if draw < 0.17:
        del table[id]
        return Done("remove", id)
    if draw < 0.29:
        table.expire(before=id + "~")
        return Done("expire", id)
    with table.edit(id) as order:
        edit_order(order, rng, choice.new)
    return Done("write", id)


def edit_order(order: Order, rng: Random, new: str) -> None:
    if rng.random() < 0.25:
        edit_lines(order.lines, rng, new)
        return
    draw = rng.random()
    if draw < 0.25:
        order.count += rng.randint(1, 9)
    elif draw < 0.55:
        splice(order.stops, rng, new)
    elif draw < 0.8:
        words = order.remark.split()
        splice(words, rng, new)
        order.remark = " ".join(words)
    elif draw < 0.87:
        order.title = new
        order.tags ^= {rng.choice(NAMES)}
    elif draw < 0.97:
        splice(order.legs.setdefault("out", []), rng, new)
    else:
        order.legs.clear()


def edit_lines(lines: list[Line], rng: Random, new: str) -> None:
    draw = rng.random()
    if draw < 0.3 or not lines:
        lines.insert(rng.randint(0, len(lines)), Line(new, 1, new))
    elif draw < 0.45:
        del lines[rng.randrange(len(lines))]
    elif draw < 0.6:
        lines.reverse()
    elif draw < 0.8:
        rng.choice(lines).amount += 1
    else:
        rng.choice(lines).note += new


EDITS = {
    "text": edit_text,
    "list": edit_list,
    "objects": edit_objects,
    "add-wins set": edit_set,
    "remove-wins set": edit_set,
    "flags": edit_flags,
    "registers": edit_registers,
    "counters": edit_counters,
    "bounded": edit_bounded,
    "nested": edit_nested,
    "table": edit_table,
    "trash": edit_table,
}


def edit(doc: Any, choice: Choice) -> Done:
    return EDITS[choice.kind](doc, choice, Random(choice.seed))
