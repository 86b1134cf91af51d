"""Hides archived rows of private namespaces from outsiders: mirrored keys, and history from when they were public."""

from collections.abc import Awaitable, Callable, Collection

from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow
from gossamer.mesh.trust.policy import namespace_of_space
from gossamer.transport.identity import NodeId

type Find = Callable[[ArchiveQuery], Awaitable[list[ArchiveRow]]]


def hidden_from(context: Context, asker: NodeId | None = None) -> frozenset[str]:
    """The namespaces that ``asker`` may not see. The default is the caller for which this node acts."""
    private = () if context.rights.trust is None else context.rights.trust.private
    return frozenset(namespace for namespace in private if not context.rights.may_see(namespace, asker))


def namespace_of(row: ArchiveRow) -> str | None:
    """Return the namespace of a key, a task or a call."""
    return namespace_of_space(row.name) if row.kind == "key" else row.value.get("namespace")


async def visible(rows: list[ArchiveRow], hidden: Collection[str], find: Find) -> list[ArchiveRow]:
    """The ``rows``, which are of one kind, without those of the ``hidden`` namespaces."""
    if not hidden or not rows:
        return rows
    if rows[0].kind != "event":
        return [row for row in rows if namespace_of(row) not in hidden]
    # An event does not name its namespace, so it is shown only if its task is.
    shown = set()
    for id in dict.fromkeys(row.id for row in rows):
        tasks = await find(ArchiveQuery("task", id=id))
        if tasks and all(namespace_of(task) not in hidden for task in tasks):
            shown.add(id)
    return [row for row in rows if row.id in shown]
