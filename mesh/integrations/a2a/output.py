"""Collects the output of a task for A2A clients, and removes the duplicates that retries and replays emit.

The output of a step is tagged with the try that emitted it, and is dropped if that try fails or is interrupted.

After a move or a failed attempt, the function runs again from its first line. It emits again what it emitted outside
of steps, except before its checkpoint. Such output is dropped only if nothing was recorded after it, or if all of it
has come again. The same holds for steps of a node that does not record their tries.
"""

from collections import deque
from collections.abc import Collection

from gossamer.mesh.extensions.tasks.journal.entries import StepTry
from gossamer.mesh.messaging.content.part import Part


class Output:
    """A task's output as A2A artifacts. All ``texts`` form one artifact, and each other value has its own."""

    def __init__(self) -> None:
        self._texts: list[tuple[Part, StepTry | None]] = []  # each with the try that has emitted it
        self._settled = 0  # the number of texts from before the last step, checkpoint or question
        self._is_stale = False  # the later ones are from a run that was interrupted
        self._expected = ""  # the rest of the settled text, while a new run repeats it
        self._values: dict[str, list[Part]] = {}  # by the id of their artifact
        self._tries: dict[str, StepTry | None] = {}  # of those values
        self._earlier: deque[str] = deque()  # those that a new run may still repeat

    @property
    def texts(self) -> list[Part]:
        return [part for part, _ in self._texts]

    def equals(self, parts: list[Part]) -> bool:
        """Whether ``parts`` are just the text that was emitted."""
        return bool(self._texts) and parts == [Part(text=_joined(self.texts))]

    def drop_texts(self, tries: Collection[StepTry]) -> bool:
        """Drop the texts of these tries. Returns whether there were any."""
        count = len(self._texts)
        self._settled -= sum(step_try in tries for _, step_try in self._texts[: self._settled])
        self._texts = [(part, step_try) for part, step_try in self._texts if step_try not in tries]
        return len(self._texts) < count

    def drop_values(self, tries: Collection[StepTry]) -> list[str]:
        """Drop the other values of these tries, and return the ids of their artifacts."""
        ids = [id for id, step_try in self._tries.items() if step_try in tries]
        for id in ids:
            del self._values[id], self._tries[id]
        self._earlier = deque(id for id in self._earlier if id in self._values)
        return ids

    def restart(self) -> None:
        """Record that the task's function restarts from its first line."""
        self._expected = _joined(self.texts[: self._settled])
        self._is_stale = True
        self._earlier = deque(self._values)

    def settle(self) -> None:
        """End the replay, since the function has recorded something new."""
        self._expected = ""
        self._earlier.clear()
        if not self._is_stale:
            self._settled = len(self._texts)

    def add_text(self, parts: list[Part], step_try: StepTry | None) -> bool:
        """Add to ``texts``. Returns whether they replace the artifact, since it was empty or has lost texts."""
        count = len(self._texts) + len(parts)
        text = _joined(parts)
        was_empty = not self._texts
        if self._is_stale:
            del self._texts[self._settled :]
        if self._expected and text.startswith(self._expected):
            del self._texts[: self._settled]
            self._settled = 0
        self._expected = self._expected[len(text) :] if self._expected.startswith(text) else ""
        self._is_stale = False
        self._texts += [(part, step_try) for part in parts]
        return was_empty or len(self._texts) < count

    def add_value(self, id: str, parts: list[Part], step_try: StepTry | None) -> bool:
        """Add a value that is not text. Returns False if it only repeats one of an earlier run."""
        if self._earlier and self._values[self._earlier[0]] == parts:
            self._earlier.popleft()
            return False
        self._earlier.clear()
        self._values[id] = parts
        self._tries[id] = step_try
        return True


def _joined(parts: list[Part]) -> str:
    return "".join(each.text or "" for each in parts)
