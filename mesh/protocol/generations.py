"""Gives a space a new stream each time it is dropped, so that old writes cannot return.

A node that has not heard of the drop keeps writing to the old stream, which the others reject. The streams of a space
are numbered by generation, so members that drop it concurrently begin the same next stream. The stream of generation
0 is the plain name of the space.
"""

from collections.abc import Iterator

SEPARATOR = "\0"  # between a name and the number of its stream
GENERATION_MAX = 999_999
SUFFIX_BYTES_MAX = 7  # size of the separator and the number together


def read_stream(stream: str) -> tuple[str, int]:
    """Split a stream into the name of its space and its generation."""
    name, separator, number = stream.rpartition(SEPARATOR)
    is_number = number.isascii() and number.isdigit() and number[0] != "0" and len(number) < SUFFIX_BYTES_MAX
    if name and separator and is_number:
        return name, int(number)
    return stream, 0


class Generations:
    """How often each space was dropped.

    A generation only rises, so the order in which drops arrive does not matter. It is set back only if the author of a
    drop turns out to have lacked the right.
    """

    __slots__ = ("_current",)

    def __init__(self) -> None:
        self._current: dict[str, int] = {}

    def __getitem__(self, name: str) -> int:
        return self._current.get(name, 0)

    def __setitem__(self, name: str, generation: int) -> None:
        self._current[name] = generation

    def __iter__(self) -> Iterator[str]:
        return iter(self._current)

    def raise_to(self, name: str, generation: int) -> bool:
        """End all streams of ``name`` before ``generation``. Return whether that changes anything."""
        if generation <= self[name]:
            return False
        self._current[name] = generation
        return True

    def stream_of(self, name: str) -> str:
        """Return the current stream of the space ``name``."""
        generation = self[name]
        return f"{name}{SEPARATOR}{generation}" if generation else name

    def is_over(self, stream: str) -> bool:
        """Whether the space on this stream was dropped."""
        if not self._current:
            return False
        name, generation = read_stream(stream)
        return generation < self[name]
