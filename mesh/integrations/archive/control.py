"""The request with which ``gossamer history`` and the live page query the archive."""

from typing import Annotated, Any

from msgspec import Meta

from gossamer.mesh.core.control_request import ControlQuery
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.integrations.archive.extension import ArchiveExtension
from gossamer.mesh.integrations.archive.history import ArchiveList
from gossamer.mesh.integrations.archive.interface import ArchiveRow, Kind, Position, Time

ROWS_MAX = 1000  # rows in one response
LARGE = ("arguments", "result", "traceback")


class History(ControlQuery, frozen=True, tag="history"):
    """The fields of an ``ArchiveQuery``. ``is_brief``: without arguments, results and tracebacks."""

    kind: Kind = "task"
    id: str = ""
    name: str | None = None
    states: tuple[str, ...] = ()
    since_ms: Time = 0
    before: Position | None = None
    limit: Annotated[int, Meta(ge=1, le=ROWS_MAX)] = 100
    is_brief: bool = False

    async def answer(self, node: CoreNode) -> Any:
        fields = {name: getattr(self, name) for name in self.__struct_fields__ if name != "is_brief"}
        return as_answer(await ArchiveExtension.of(node).history(**fields), is_brief=self.is_brief)


def as_answer(found: ArchiveList, *, is_brief: bool = False) -> dict[str, Any]:
    """``next`` is the ``before`` of the following page, or None at the end."""
    rows = [{name: each for name, each in _fields(row).items() if not is_brief or name not in LARGE} for row in found]
    following = [*found[-1].position] if found.has_more else None
    return {"rows": rows, "next": following, "silent": [*found.silent], "archives": found.archives}


def _fields(row: ArchiveRow) -> dict[str, Any]:
    if row.kind == "key":
        return {"space": row.name, "key": row.id, "state": row.state, "at_ms": row.at_ms, "value": row.value}
    return {**row.value, "row_id": row.row_id}
