"""Turns the bytes that a command prints into lines of text."""

import codecs
import io

LINE_LENGTH_MAX = 1 << 20  # a longer line is broken, so that it cannot use up the memory


class Lines:
    """A carriage return ends a line too, since progress bars print no other end."""

    def __init__(self) -> None:
        decoder = codecs.getincrementaldecoder("utf-8")(errors="backslashreplace")
        self._decoder = io.IncrementalNewlineDecoder(decoder, translate=True)
        self._rest = ""

    def feed(self, content: bytes, *, is_last: bool = False) -> list[str]:
        """Return the lines that are complete now."""
        *lines, self._rest = (self._rest + self._decoder.decode(content, is_last)).split("\n")
        if self._rest and (is_last or len(self._rest) >= LINE_LENGTH_MAX):
            lines.append(self._rest)
            self._rest = ""
        return lines
