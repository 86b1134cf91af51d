"""The records that the benches of large tables store. A command imports this as its model, so it imports little."""

import resource
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

BATCH = 5000  # records in one `update`, which is followed by a `flush`


@dataclass
class Sale:
    at: int
    till: str
    product: int
    quantity: int
    cents: int
    paid: bool
    note: str


@dataclass
class TaggedSale(Sale):
    tags: list[str]


def id_of(number: int) -> str:
    return f"s{number:07}"


def random_id(number: int) -> str:
    """Return 32 hex digits, like those of a UUID."""
    return f"{(number + 1) * 0x9E3779B97F4A7C15F39CC0605CEDC835 % (1 << 128):032x}"


def sale(number: int, note: str = "Sale") -> Sale:
    cents = number * number * 2654435761 % 16381
    return Sale(
        30 * number, f"till-{number % 8}", number * 7919 % 5000, number % 4 + 1, cents, True, f"{note} {number}"
    )


def tagged_sale(number: int) -> Sale:
    return TaggedSale(**vars(sale(number)), tags=["card", f"shift-{number % 3}"])


class Meter:
    """The CPU time of all threads and child processes, without that for making the records."""

    def __init__(self) -> None:
        self._uncounted_s = 0.0

    def seconds(self) -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return self.own_seconds() + children.ru_utime + children.ru_stime

    def own_seconds(self) -> float:
        """The same without child processes."""
        return time.process_time() - self._uncounted_s

    def batches(
        self, count: int, make: Callable[[int], Sale] = sale, name: Callable[[int], str] = id_of
    ) -> Iterator[dict[str, Sale]]:
        for first in range(0, count, BATCH):
            began = time.thread_time()
            batch = {name(number): make(number) for number in range(first, min(count, first + BATCH))}
            self._uncounted_s += time.thread_time() - began
            yield batch


METER = Meter()
