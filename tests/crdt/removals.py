"""Histories with many removals, of the kinds that forget what was removed."""

from __future__ import annotations

import random
from typing import Any

from tests.document_actions import ACTORS, ELEMENTS

FIRST: list[tuple[Any, ...]] = [  # everybody has written, and everybody has heard of everybody
    *(("do", at, [("register", ("z",), at)], False) for at in range(3)),
    *(("send", one, other, False) for one in range(3) for other in range(3)),
]
FORGETFUL = ("bounded", "counter", "flag-disable-wins", "inside", "list", "set-remove-wins", "text")


def removing(rng: random.Random, kind: str, steps: int) -> list[tuple[Any, ...]]:
    """Steps on one object, of which many are removals, deliveries and collections."""

    def act() -> tuple[str, tuple[str, ...], Any]:
        chosen = "delete" if rng.random() < 0.2 else "transfer" if kind == "bounded" and rng.random() < 0.3 else kind
        verbs: tuple[str, ...] = ("insert", "erase", "move")
        if kind == "inside" and chosen == kind and rng.random() < 0.4:
            chosen, verbs = "list", ("insert", "object", "object", "erase", "move")
        arguments: dict[str, Any] = {
            "inside": (rng.randrange(8), rng.randrange(100)),
            "transfer": (rng.randint(0, 3), rng.choice(ACTORS)),
            "flag-disable-wins": rng.random() < 0.5,
            "set-remove-wins": (rng.random() < 0.5, rng.choice(ELEMENTS)),
            "list": (rng.choice(verbs), rng.randrange(8), rng.randrange(8)),
            "text": (rng.choice(("insert", "erase")), rng.randrange(8), rng.randint(1, 4)),
            "delete": None,
        }
        return chosen, ("k",), arguments.get(chosen, rng.randint(-3, 5))

    drawn: list[tuple[Any, ...]] = []
    for _ in range(steps):
        at, other = rng.randrange(3), rng.randrange(3)
        drawn.append(
            rng.choices(
                (
                    ("do", at, [act() for _ in range(rng.choice((1, 1, 3)))], rng.random() < 0.1),
                    ("send", at, other, rng.random() < 0.5),
                    ("part", at, other, rng.randint(1, 4)),
                    ("snapshot", at, other),
                    ("collect", at, rng.random() < 0.7),
                    ("round", at),
                ),
                (45, 30, 3, 4, 14, 4),
            )[0]
        )
    return drawn
