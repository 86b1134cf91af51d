"""What a task has emitted, without what a new run of its function emits a second time.

After a move or a failed attempt, the function runs again from its first line. It emits again what it emitted outside
of steps, and in steps that had not finished. It does not for finished steps, or before its checkpoint. Events do not
say which is which, so earlier output is dropped only if nothing was recorded after it, or if all of it has come again.
"""

from __future__ import annotations

from collections import deque

from mesh.messaging.content.part import Part


class Output:
    """``texts`` are the parts of the one artifact with text. Any other value has an artifact of its own."""

    def __init__(self) -> None:
        self.texts: list[Part] = []
        self._settled = 0  # the number of texts from before the last step, checkpoint or question
        self._is_stale = False  # the later ones are from a run that was interrupted
        self._expected = ""  # the rest of the settled text, while a new run repeats it
        self._values: dict[str, list[Part]] = {}  # by the id of their artifact
        self._earlier: deque[str] = deque()  # those that a new run may still repeat

    def restart(self) -> None:
        """The function runs again."""
        self._is_stale, self._expected = True, _joined(self.texts[: self._settled])
        self._earlier = deque(self._values)

    def settle(self) -> None:
        """The function has recorded something, so its replay is over."""
        self._expected = ""
        self._earlier.clear()
        if not self._is_stale:
            self._settled = len(self.texts)

    def add_text(self, parts: list[Part]) -> bool:
        """Add to ``texts``. Returns whether earlier ones were dropped."""
        count, text = len(self.texts) + len(parts), _joined(parts)
        if self._is_stale:
            del self.texts[self._settled :]
        if self._expected and text.startswith(self._expected):
            del self.texts[: self._settled]
            self._settled = 0
        self._expected = self._expected[len(text) :] if self._expected.startswith(text) else ""
        self._is_stale = False
        self.texts += parts
        return len(self.texts) < count

    def add_value(self, id: str, parts: list[Part]) -> bool:
        """Add a value that is no text. Returns False if it only repeats one of an earlier run."""
        if self._earlier and self._values[self._earlier[0]] == parts:
            self._earlier.popleft()
            return False
        self._earlier.clear()
        self._values[id] = parts
        return True


def _joined(parts: list[Part]) -> str:
    return "".join(each.text or "" for each in parts)
