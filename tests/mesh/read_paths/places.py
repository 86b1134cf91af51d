"""The places from which a program reads and writes the table "items", all behind the same methods."""

import asyncio
import inspect
import threading
from collections.abc import Mapping
from dataclasses import asdict
from fractions import Fraction

from gossamer import InvalidValue
from tests.mesh.read_paths.oracle import RAISES, class_of, writer_of

HANGS_S = 60


async def result_of(call):
    return await call if inspect.isawaitable(call) else call


class Loop:
    """An event loop in a thread of its own."""

    def __init__(self):
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(HANGS_S)

    def close(self):
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


def run_blocking(coroutine):
    """Run a coroutine that only makes blocking calls."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking call has returned a coroutine")


class Place:
    """``owner`` is a document, a space, or a client that needs these ``options``. An async one has a ``loop``."""

    def __init__(self, owner, loop=None, **options):
        self._owner = owner
        self._options = options
        self._run = run_blocking if loop is None else loop.run
        self._live = None

    def call(self, method, *arguments):
        return self._run(getattr(self, method)(*arguments))

    def _table(self, model, key="items", **options):
        return self._owner.table(key, model, **options, **self._options)

    def _open(self, probe):
        options = {} if probe.strict is None else {"strict": probe.strict}
        return self._table(class_of(probe.version), index=probe.index, **options)

    # -- reading -------------------------------------------------------------------------------------------------------

    async def read(self, probe, others=()):
        """Return the outcome of each read by its name. The ``others`` are used between opening and reading."""
        table = self._open(probe)
        for other in others:
            await self._outcome(self._open(other).count, other.where)
        options = {"order": probe.order, "offset": probe.offset, "limit": probe.limit}
        outcomes = {
            "get": await self._outcome(table.get, probe.id, shape=lambda record: record and asdict(record)),
            "count": await self._outcome(table.count, probe.where),
            "select": await self._outcome(lambda: table.select(probe.where, **options), shape=_pairs),
            "invalid": await self._outcome(table.invalid, shape=list),
            "sum": probe.summed and await self._outcome(table.sum, probe.summed, probe.where, shape=Fraction),
        }
        if self._run is run_blocking or isinstance(table, Mapping):
            outcomes |= {"contains": probe.id in table, "length": len(table), "ids": [*table]}
            outcomes["items"] = await self._outcome(_pairs, table)
        if hasattr(self._owner, "sql"):
            self._open(probe)
            outcomes["sql"] = await self._outcome(lambda: self._owner.sql(probe.statement, **self._options))
        return outcomes

    async def _outcome(self, function, *arguments, shape=lambda result: result):
        try:
            return shape(await result_of(function(*arguments)))
        except InvalidValue:
            return RAISES

    async def follow(self, probe):
        self._open(probe)
        self._live = self._owner.live(probe.statement, **self._options)

    async def next_rows(self):
        return await self._outcome(next if hasattr(self._live, "__next__") else anext, self._live)

    async def unfollow(self):
        await result_of(self._live.aclose())

    async def has_mark(self, number):
        return await result_of(self._table(writer_of(("number",)), "marks").get(str(number))) is not None

    # -- writing, which is for blocking places -------------------------------------------------------------------------

    async def mark(self, number):
        model = writer_of(("number",))
        self._table(model, "marks")[str(number)] = model(number)

    async def put(self, records):
        """Store these fields of each record, and keep its others."""
        for names in dict.fromkeys(map(tuple, records.values())):
            model = writer_of(names)
            self._table(model).update({id: model(**it) for id, it in records.items() if tuple(it) == names})

    async def write(self, method, *arguments):
        getattr(self._table(writer_of(("other",)), trash=True), method)(*arguments)


def _pairs(records):
    return [(id, asdict(record)) for id, record in records.items()]
