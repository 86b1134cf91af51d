"""Remembers the record class or schema of each table in a space, from which SQL gets the table's columns."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.document import Document
from gossamer.crdt.mirror.sql_tables import TableModel
from gossamer.crdt.tables.api.unique import CONSTRAINTS_MAX, Constraint, Fields
from gossamer.crdt.tables.declared_names import CATALOG, has_declarations, was_declared
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.outlined_model import outlined_model
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.transport.base import SECOND, Env, Timer
from gossamer.transport.bounded_dict import BoundedDict

REMEMBERED_MAX = 1024  # tables; beyond that, the one that was given a model first is forgotten
SAVE_EVERY_NS = SECOND  # at most; clients with two versions of a model may take turns


class _Entry(msgspec.Struct, array_like=True):
    outline: bytes
    indexed: tuple[str, ...]
    unique: tuple[tuple[bytes, Fields], ...] = ()  # each with the outline of the handle that had it
    is_strict: bool = True


_Stored = dict[str, _Entry]  # by the key of the table


class TableModels:
    """The program's ``own`` models, and the schema (outline) that the node was last given for each table.

    The outlines outlive a restart, so that a command can read a table before any program or client has opened it.
    So do the constraints of ``unique=``, for imports. A handle without any leaves those as they are.
    """

    def __init__(self, env: Env, files: IndexFiles | None, doc: Document) -> None:
        self._doc = doc
        self.own: dict[str, TableModel] = {}
        self.declared: dict[str, TableModel] = {}  # at the latest ``of_program``, for threads that lack the document
        self.own_constraints: dict[tuple[str, Fields], Constraint] = {}  # by their table and fields
        self._constraints: BoundedDict[str, BoundedDict[Fields, Constraint]] = BoundedDict(REMEMBERED_MAX)  # this run's
        self._env = env
        self._files = files
        self._given: BoundedDict[str, TableModel] = BoundedDict(REMEMBERED_MAX)  # in this run
        self._stored: _Stored | None = None  # read at the first use
        self._timer: Timer | None = None  # for ``save``
        self._saved_ns = -SAVE_EVERY_NS  # when the file was last written

    def note(self, key: str, given: TableModel, *, is_own: bool) -> bool:
        """Record the latest model of a table. Returns whether it differs from the one before."""
        latest = self.own if is_own else self._given
        if latest.get(key) == given or key == CATALOG:
            return False
        is_first = key not in latest
        latest[key] = given
        self._given[key] = given
        # The columns must be stored before a write is acknowledged, since the process may be killed right after that.
        self._save_soon(is_urgent=is_own or is_first)
        return True

    def note_constraints(self, constraints: Iterable[Constraint], *, is_own: bool) -> None:
        """Record those of a handle. Together, the handles of a run replace the constraints of earlier runs."""
        for constraint in constraints:
            if is_own:
                self.own_constraints[constraint.key, constraint.fields] = constraint
            if constraint.key not in self._constraints:
                self._constraints[constraint.key] = BoundedDict(CONSTRAINTS_MAX)
            known = self._constraints[constraint.key]
            if constraint.fields not in known or known[constraint.fields].model is not constraint.model:
                known[constraint.fields] = constraint
                self._save_soon()

    def constraints(self, key: str) -> list[Constraint]:
        """Return those with which the program or clients have last opened a table."""
        if key in self._constraints:
            return [*self._constraints[key].values()]
        entry = self._read().get(key)
        constraints = []
        for outline, fields in () if entry is None else entry.unique:
            with suppress(InvalidValue):  # a later release has written it
                constraints.append(Constraint(key, outlined_model(outline), fields))
        return constraints

    def is_strict(self, key: str) -> bool:
        """Whether the table was last opened without ``strict=False``."""
        latest = self._given.get(key) or self._read().get(key)
        return latest is None or latest.is_strict

    def _save_soon(self, *, is_urgent: bool = False) -> None:
        if self._files is None or self._env.elsewhere() or (self._timer is not None and not is_urgent):
            return
        if self._timer is not None:
            self._timer.cancel()
        now_ns = self._env.mono()
        self._timer = self._env.call_at(now_ns if is_urgent else max(now_ns, self._saved_ns + SAVE_EVERY_NS), self.save)

    def of_program(self) -> dict[str, TableModel]:
        """Return the models for the program's own statements."""
        self.declared = with_declared(self._doc, {})
        return self.declared | self.own

    def defaults(self) -> dict[str, TableModel]:
        """Return a model for each known table: its declaration, or else the program's, or else the latest outline."""
        earlier = {key: entry for key, entry in self._read().items() if key not in self.own and key not in self._given}
        return with_declared(self._doc, _models_of(earlier) | self._given | self.own)

    def _read(self) -> _Stored:
        if self._stored is None:
            self._stored = {} if self._files is None else _read_outlines(self._files)
        return self._stored

    def save(self) -> None:
        """Store the outlines, if they have changed."""
        self._timer = None
        if self._files is None:
            return
        stored = dict(self._read())
        for key, given in self._given.items():
            unique = tuple((it.model.outline.encode(), it.fields) for it in self.constraints(key))
            stored[key] = _Entry(outlined(given.model).outline.encode(), given.index, unique, given.is_strict)
        if stored != self._stored:
            self._stored = dict([*stored.items()][-REMEMBERED_MAX:])
            self._saved_ns = self._env.mono()
            try:
                self._files.write_models(msgspec.msgpack.encode(self._stored))
            except OSError as failure:
                log.info("cannot save table schemas, so SQL needs each table reopened after a restart: %s", failure)

    def close(self, *, saves: bool) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if saves:
            self.save()
        self._files = None


def with_declared(doc: Document, models: dict[str, TableModel]) -> dict[str, TableModel]:
    """Add the tables that SQL has declared. A class through which a program has read one does not describe it."""
    if not has_declarations(doc):
        return models
    from gossamer.crdt.declared.catalog import declared_models  # it loads SQLite

    return {key: given for key, given in models.items() if not was_declared(doc, key)} | declared_models(doc)


def stored_models(files: IndexFiles) -> dict[str, TableModel]:
    """Return the models that a stopped node was last given."""
    return _models_of(_read_outlines(files))


def _read_outlines(files: IndexFiles) -> _Stored:
    with suppress(msgspec.DecodeError):
        return msgspec.msgpack.decode(files.read_models(), type=_Stored)
    return {}


def _models_of(stored: _Stored) -> dict[str, TableModel]:
    models = {}
    for key, entry in stored.items():
        with suppress(InvalidValue):  # a later release has written it
            model = outlined_model(entry.outline)
            indexed = tuple(name for name in entry.indexed if name in model.columns)
            models[key] = TableModel(model, indexed, entry.is_strict)
    return models
