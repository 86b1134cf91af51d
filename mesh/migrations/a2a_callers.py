"""The names that release 0.2 gave to tokens without a name: ``caller-LINE``. Its tasks and conversations have these.

Only the token file shows which token had which line. When a line is removed, the next token would get the tasks of its
holder. So the mesh records the lines once, at the first start of a gateway that has such tokens.
"""

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.http.token_file import TokenFile

KEY = "former-names"  # a set of [time of the record, name, former name]

log = escaping_logger("gossamer.gateway")


class FormerNames:
    """The former names of one gateway's callers. ``space`` holds the record, and ``file`` has the tokens."""

    def __init__(self, context: Context, space: str, file: TokenFile | None) -> None:
        self._context = context
        self._space = space
        self._file = file
        self._rows = context.space(space).set(KEY)
        self._rows_read = 0
        self._names: dict[str, str] = {}

    async def record(self) -> None:
        """Store the lines, unless the mesh has a record. No caller has a former name until there is one."""
        if self._file is None or not self._file.former_names or self._rows:
            return
        await self._context.catch_up(self._space)
        if self._rows:
            return
        now_ms = self._context.now_ms()
        try:
            for name, former in self._file.former_names.items():
                self._rows.add([now_ms, name, former])
        except MeshError as failed:
            log.warning("tokens without a name do not see their tasks of release 0.2: %s. Restart the gateway", failed)

    def of(self, name: str) -> str | None:
        """The former name of the caller ``name``, if it has one."""
        if len(self._rows) != self._rows_read:
            rows = list(self._rows)
            # A gateway that started apart from the mesh has added a record of its own. The earliest one counts.
            first_ms = min((at_ms for at_ms, _, _ in rows), default=0)
            self._names = {caller: former for at_ms, caller, former in rows if at_ms == first_ms}
            self._rows_read = len(rows)
        former = self._names.get(name)
        if former is None or self._file is None:
            return None
        # To correct the record, an operator gives that name to the right token.
        is_taken = any(holder == former for holder, _ in self._file.current().values())
        return None if is_taken else former
