"""Random operations on each value type, for the clients of ``sim.clients.workload``.

Their results are only checked for convergence (``check_values``).
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

NAMES = "abcdefgh"


def _toggle(space: Any, rng: Random, element: str, *, key: str, remove_wins: bool) -> None:
    name = rng.choice(NAMES)
    names = space.set(key, remove_wins=remove_wins)
    if name in names:
        names.discard(name)
    else:
        names.add(name)


def _multi(space: Any, rng: Random, element: str) -> None:
    space.multi_value("multi").set(element)


def _flag(space: Any, rng: Random, element: str) -> None:
    flag = space.flag("flag")
    if rng.random() < 0.5:
        flag.enable()
    else:
        flag.disable()


def _map(space: Any, rng: Random, element: str) -> None:
    mapping = space.map("map")
    name = rng.choice(NAMES)
    draw = rng.random()
    if draw < 0.3:
        mapping[name] = element
    elif draw < 0.5 and mapping.get(name) is not None:
        del mapping[name]
    elif draw < 0.8:
        mapping.map("child").counter(name).increment()
    else:
        mapping.map("child").set("tags").add(element)


def _list(space: Any, rng: Random, element: str) -> None:
    items = space.list("list")
    draw = rng.random()
    count = len(items)
    if draw < 0.5 or not count:
        items.insert(rng.randrange(count + 1), element)
    elif draw < 0.7:
        del items[rng.randrange(count)]
    else:
        items.move(rng.randrange(count), rng.randrange(count))


def _text(space: Any, rng: Random, element: str) -> None:
    text = space.text("text")
    count = len(text)
    if count < 8 or rng.random() < 0.6:
        text.insert(rng.randrange(count + 1), element)
    else:
        at = rng.randrange(count - 4)
        text.delete(at, rng.randrange(1, 4))


def _delete(space: Any, rng: Random, element: str) -> None:
    space.delete(rng.choice(("churn", "map", "multi", "flag", "list", "text")))


# The two strings stand for operations that ``Workload`` makes itself, because they have checkers of their own.
OTHERS: tuple[Callable[[Any, Random, str], None] | str, ...] = (
    partial(_toggle, key="churn", remove_wins=False),
    partial(_toggle, key="rw", remove_wins=True),
    "register", _multi, _flag, _map, _map, "bounded", _list, _list, _text, _delete,
)  # fmt: skip
