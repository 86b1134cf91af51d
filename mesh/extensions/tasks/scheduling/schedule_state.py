"""The progress of a schedule, in a space that all members hold."""

from typing import Any, NamedTuple

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.task_names import SCHEDULES

STORED_LIMIT = 1 << 47  # above every digest, and every time before the year 6000


class Run(NamedTuple):
    """One run of a schedule. Its key is stored, since it depends on the expression and on the tz database."""

    due_ms: int
    key: str


class Registers:
    """The registers ``PREFIX/FIELD``. Other members write them too, so a malformed value counts as none.

    - ``last``: the last time that was submitted or skipped.
    - ``run``: the last run that was not skipped. ``previous`` is the one before it.
    - ``first``: where to begin while there is no last time.
    - ``ahead``: a last time that was dropped, since it was in the future.
    - ``digest``: identifies the expression and the time zone. ``since`` is when it last changed.
    """

    def __init__(self, context: Context, prefix: str, last_key: str = "") -> None:
        self._context = context
        self._prefix = prefix
        self._last_key = last_key
        self._unstored: dict[str, Any] = {}  # values that could not be written to the space

    def _key(self, field: str) -> str:
        return self._last_key if field == "last" and self._last_key else f"{self._prefix}/{field}"

    def get(self, field: str) -> int | None:
        stored = read_time(self._context, self._key(field))
        return max(stored or 0, self._unstored.get(field, 0)) or None

    def last_run(self, field: str = "run") -> Run | None:
        for value in (self._unstored.get(field), _read(self._context, self._key(field))):
            match value:
                case [int(due_ms), str(key)] if 0 < due_ms < STORED_LIMIT:
                    return Run(due_ms, key)
        return None

    def set(self, field: str, value: int | list[int | str]) -> None:
        # If the write fails the value stays in memory. Otherwise the same time would be submitted without a pause.
        self._unstored[field] = value
        key = self._key(field)
        if _read(self._context, key) != value:
            try:
                self._context.space(SCHEDULES).register(key).set(value)
            except MeshError, StorageFault:
                return
        del self._unstored[field]


def read_time(context: Context, key: str) -> int | None:
    value = _read(context, key)
    return value if type(value) is int and 0 < value < STORED_LIMIT else None


def _read(context: Context, key: str) -> Any:
    space = context.space(SCHEDULES)
    return space.register(key).value if key in space.live_keys() else None
