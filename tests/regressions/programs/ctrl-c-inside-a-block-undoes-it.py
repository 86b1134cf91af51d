"""Ctrl-C in the body of a blocking transaction or edit undoes its writes, and other threads can write afterwards."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from gossamer import Node


@dataclass
class Card:
    votes: int = 0


with Node(listen="127.0.0.1:0", discovery=False) as node, ThreadPoolExecutor() as pool:
    cards = node.table("cards", Card)
    cards["a"] = Card()
    with suppress(KeyboardInterrupt), node.space().transaction():
        cards["a"] = Card(1)
        raise KeyboardInterrupt
    with suppress(KeyboardInterrupt), cards.edit("a") as card:
        card.votes += 2
        raise KeyboardInterrupt
    pool.submit(cards.update, {"b": Card(3)}).result()
    assert dict(cards.items()) == {"a": Card(), "b": Card(3)}
