"""Persists the detected jumps (steps) of a clock, so that deadlines can be corrected (``mesh/base/clock_steps.py``)."""

from contextlib import suppress

import msgspec

from gossamer.mesh.base.clock_steps import ClockHistory, ClockSteps
from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.core.extension import Context

TABLE = "clocks"


class StoredSteps:
    """The stored jumps of the clock ``name``. Nothing is written unless the clock is set."""

    def __init__(self, context: Context, name: str) -> None:
        self._context = context
        self._table = context.disk.table(TABLE)
        self._key = context.title(name).encode()
        self._is_writing = False
        history = ClockHistory()
        # Without the record, deadlines count as they were written.
        with suppress(StorageFault):
            raw = self._table.get(self._key)
            if raw is not None:
                history = msgspec.msgpack.decode(raw, type=ClockHistory)
        self._steps = ClockSteps(context.now_ms(), context.uptime_ms(), history)

    def observe(self, wall_ms: int, unseen_ms: int = 0) -> None:
        """Note what the clock shows now."""
        self._steps.observe(wall_ms, self._context.uptime_ms(), unseen_ms)
        self._store()

    @property
    def was_wrong(self) -> bool:
        """Whether other members have outvoted this machine's clock when it was last compared, in any run."""
        return self._steps.was_wrong

    def note_comparison(self, *, is_wrong: bool) -> None:
        self._steps.note_comparison(is_wrong=is_wrong)
        self._store()

    def shift_ms(self, began_ms: int, name: str = "") -> int:
        """Return by how much the clock was set forward between ``began_ms`` and the last ``observe``."""
        shift_ms = self._steps.shift_ms(began_ms, name)
        self._store()
        return shift_ms

    def _store(self) -> None:
        if self._steps.is_changed and not self._is_writing:
            self._steps.is_changed = False
            self._is_writing = True
            raw = msgspec.msgpack.encode(self._steps.history())
            self._table.write([(self._key, raw)], [], self._on_stored)

    def _on_stored(self) -> None:
        self._is_writing = False
        self._store()


class KeeperClock:
    """This node's own wall clock, by which it removes its copies."""

    def __init__(self, context: Context, name: str) -> None:
        self._context = context
        self._steps = StoredSteps(context, name)

    def now_ms(self) -> int:
        now_ms = self._context.now_ms()
        self._steps.observe(now_ms)
        return now_ms

    def skipped_ms(self, began_ms: int) -> int:
        """Return the time to add to a deadline that was computed at ``began_ms``.

        A step back shortens nothing. If that step is the error, the next boot would find all copies expired.
        """
        self._steps.observe(self._context.now_ms())
        return max(0, self._steps.shift_ms(began_ms))
