"""Dropped spaces: a space that is created again gets a new stream.

A space that is opened again after it was dropped is another one, on a stream of its own. Who has not heard of it yet
goes on writing to the old one, which those who have no longer take; so nothing has to be sorted out between the two.
Streams are numbered, so that members that drop one space apart from each other begin the same next one. The first has
no number: its stream is the name.
"""

from __future__ import annotations

from collections.abc import Iterator

MARK = "\0"  # between a name and the number of its stream
GENERATION_MAX = 999_999
MARK_BYTES_MAX = 7  # with the number


def read_stream(stream: str) -> tuple[str, int]:
    """The name of a space, and how often it had been dropped when this stream of it began."""
    name, mark, number = stream.rpartition(MARK)
    is_number = number.isascii() and number.isdigit() and number[0] != "0" and len(number) < MARK_BYTES_MAX
    if name and mark and is_number:
        return name, int(number)
    return stream, 0


class Generations:
    """How often each space was dropped. Law: a number only rises, so the order of the news does not matter. It is set
    back only if the author of a drop turns out to have had no right to it."""

    __slots__ = ("_now",)

    def __init__(self) -> None:
        self._now: dict[str, int] = {}

    def __getitem__(self, name: str) -> int:
        return self._now.get(name, 0)

    def __setitem__(self, name: str, generation: int) -> None:
        self._now[name] = generation

    def __iter__(self) -> Iterator[str]:
        return iter(self._now)

    def raise_to(self, name: str, generation: int) -> bool:
        """Every stream of ``name`` before ``generation`` is over. Whether that is news."""
        if generation <= self[name]:
            return False
        self._now[name] = generation
        return True

    def stream_of(self, name: str) -> str:
        """The stream that ``name`` stands for."""
        generation = self[name]
        return f"{name}{MARK}{generation}" if generation else name

    def is_over(self, stream: str) -> bool:
        """Whether the space on this stream was dropped."""
        if not self._now:
            return False
        name, generation = read_stream(stream)
        return generation < self[name]
