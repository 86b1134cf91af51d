"""``client.to_sqlite()``: writes the file in the client's process, from the rows that its member streams."""

from collections.abc import Callable
from contextlib import aclosing
from functools import partial
from io import BytesIO
from pathlib import Path

import msgpack
import msgspec

from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.requests.sql_requests import CopyTables
from gossamer.mesh.control.session import MESSAGE_BYTES_MAX
from gossamer.mesh.state.disk.fork_gate import GATE
from gossamer.mesh.state.disk.sqlite_copy import CopyFile, CopyPlan, require_absent, warn_of_unfit
from gossamer.transport.base import Thread
from gossamer.transport.offload import offloaded


async def download(connection: Connection, memory: TableMemory, space: str, path: Path) -> None:
    """Raises as ``Space.to_sqlite`` and ``Connection.ask`` do."""

    async def in_thread(work: Callable[[], None]) -> None:
        def gated() -> None:
            with GATE:
                work()

        await offloaded(connection.env, gated, Thread.SPARE, to_end=True)

    require_absent(path)
    tables = tuple(table._given() for table in memory.handles.get(space, {}).copy().values())
    request = CopyTables(space=space, tables=tables, after=memory.latest_writes.get(space))
    file = CopyFile(path, connection.env.entropy(8))
    try:
        with memory.handling_refusals(space):
            async with aclosing(connection.stream(request)) as items:
                async for item in items:
                    if type(item) is dict:  # also when another member begins again, with its own snapshot
                        plan = msgspec.convert(item, CopyPlan)
                        await in_thread(partial(file.begin, plan))
                    else:
                        await in_thread(partial(_insert, file, *item))
        await in_thread(file.complete)
        await in_thread(file.publish)
    finally:
        file.discard()
    warn_of_unfit(path, plan)


def _insert(file: CopyFile, key: str, part: bytes) -> None:
    file.insert(key, msgpack.Unpacker(BytesIO(part), use_list=False, max_buffer_size=MESSAGE_BYTES_MAX))
