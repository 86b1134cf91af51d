"""Serves a blocking client's table from a bare ``Document``, so that the tests of tables can run on it.

The client's code and the requests are the real ones, and all values and errors are encoded as on a link.
"""

import os
from contextlib import asynccontextmanager, contextmanager, nullcontext
from types import SimpleNamespace
from weakref import WeakValueDictionary

import msgspec

from gossamer.crdt.tables.trash import enable_trash
from gossamer.mesh.base.error_values import EXPECTED, from_value, to_value
from gossamer.mesh.control.client.background import Background
from gossamer.mesh.control.client.connection import Connection, encoded
from gossamer.mesh.control.client.table import ClientTable, TableMemory
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.session import pack, unpack
from gossamer.mesh.control.turns.space_turns import Turns
from gossamer.mesh.control.turns.turn_lock import TurnLock
from gossamer.mesh.core.blocking import Blocking

MEMBERS = WeakValueDictionary()  # by the id of their document


def client_table(doc, key, model, *, index=(), strict=None, trash=None):
    """A replacement for ``Document.table``."""
    member = MEMBERS.setdefault(id(doc), DocumentMember(doc))
    memory = TableMemory(directory=lambda: id(doc))
    table = ClientTable(lambda: member, memory, "main", key, model, index, strict, trash)
    return Blocking(table, Background(nothing))


async def nothing(*_):
    pass


class DocumentMember:
    """Stands for a client's connection, its member, and the member's space."""

    attempt = Connection.attempt
    write_id = Connection.write_id
    is_open = True
    keeps_receipts = False
    timeout_s = 10.0
    env = SimpleNamespace(entropy=os.urandom, directories=None)
    watches_begun = flush = session = _indexed = _indexed_for = nothing

    def __init__(self, doc):
        self._doc = doc
        self.on_end = {}
        self.announced_turns = {}
        self.transaction = doc.transaction
        # A real member has a new prefix for each run. Here, a client's table never outlasts its document.
        sharing = SimpleNamespace(log_prefix=b"log", count_write=lambda: False)
        statements = SimpleNamespace(models=SimpleNamespace(note_constraints=lambda constraints, is_own: None))
        self._indexes = SimpleNamespace(publish=lambda: None, sharing=sharing, statements=statements)
        writer = SimpleNamespace(gate=SimpleNamespace(wait=nothing), check_home=lambda: None, is_flushed=True)
        self._replica = SimpleNamespace(writer=writer)
        spaces = SimpleNamespace(receipts=None)
        clients = SimpleNamespace(turns=Turns(self.env, None), has_taken_over=False)
        self._node = SimpleNamespace(
            _has_space=lambda name: True,
            _protect=lambda name: None,
            _borrow=lambda name: nullcontext(self),
            _running=lambda what: SimpleNamespace(guard=None, spaces=spaces),
            _extension=lambda kind: clients,
        )

    async def _ready_once(self, is_resumed):
        pass

    def directory_of(self, session):
        return None

    def turn_lock(self, space):
        return TurnLock(None, None, space)

    def _table_models(self):
        return {}

    def _name_of(self, actor):
        return actor

    def _remember_model(self, *arguments):
        pass

    def _client_write(self):
        return nullcontext()

    def _enable_trash(self, key):
        enable_trash(self._doc, key)

    def _received(self, request):
        if hasattr(request, "table"):
            sent = msgspec.structs.replace(request, table=msgspec.structs.replace(request.table, after=None))
        else:
            sent = msgspec.structs.replace(request, after=None)
        return dispatch.decode(encoded(sent), ())

    async def ask(self, request):
        with errors_as_sent():
            return unpack(pack(await self._received(request).answer(self._node)))

    async def stream(self, request):
        with errors_as_sent():
            async for item in self._received(request).items(self._node):
                yield unpack(pack(item))

    @asynccontextmanager
    async def open(self, request):
        yield SimpleNamespace(answer=lambda: self.ask(request))


@contextmanager
def errors_as_sent():
    try:
        yield
    except EXPECTED as error:
        raise from_value(unpack(pack(to_value(error)))) from None
