"""Finds a migration that counts as done, although it has never run on the rows of users.

A new machine that starts offline with newer code converts empty tables. After the merge its version counts, so the
other machines would skip that migration. No merge can convert their rows, but the app must not go on unaware.

The marks of the catalog have these sections for it:

- ``rows/TABLE`` is the ``_Stage`` of the rows that users have there. Each commit that sets the version renews all of
  them, and so replaces those that it has seen.
- ``unconverted/TABLE`` has the stages that a machine has left behind while it was alone and had no such rows.
- ``revisions/ID`` lists the revisions of Alembic that it has passed, which have no order of their own.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from gossamer.crdt.core.marks import TABLE_MARKS
from gossamer.crdt.declared.catalog import is_declared, user_version
from gossamer.crdt.declared.changeset import ALEMBIC_VERSIONS, Changeset
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.declared_names import CATALOG, was_declared
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.migration_notes import USED, has_mark
from gossamer.crdt.tables.reading import ABSENT, ids_in
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.register import RegisterStore, assign

_USER_ROWS = (TABLE_MARKS + CATALOG, "rows")
_UNCONVERTED = (TABLE_MARKS + CATALOG, "unconverted")
_REVISIONS = (TABLE_MARKS + CATALOG, "revisions")


class _Stage(NamedTuple):
    """In ``unconverted``, it stands for all lower versions, and for each of the revisions."""

    version: int
    revisions: list[str]


_decode_stage = msgspec.msgpack.Decoder(_Stage).decode


def reads_user_rows(doc: DocumentWriter, changeset: Changeset) -> bool:
    return any(has_mark(doc, _USER_ROWS, key) for key in _sources(doc, changeset))


def _sources(doc: DocumentWriter, changeset: Changeset) -> list[str]:
    return [key for key in changeset.sources if key != ALEMBIC_VERSIONS and was_declared(doc, key)]


def note_commit(doc: DocumentWriter, changeset: Changeset, *, is_alone: bool) -> None:
    """Call it after the changeset was written."""
    if changeset.is_migration and is_alone:
        _note_unconverted(doc, changeset, _unmarked(doc, _USER_ROWS, _sources(doc, changeset)))
    is_from_users = not changeset.is_migration or reads_user_rows(doc, changeset)  # a copy of their rows counts too
    written = [rows.table for rows in changeset.rows if rows.inserted or rows.updated]
    if is_from_users or not changeset.has_version:
        for key in _unmarked(doc, USED, written):
            assign(doc, (*USED, key), True)
    for change in changeset.schema:
        if change.action == "drop table" and not is_declared(doc, change.table):
            for section in (_USER_ROWS, USED):
                delete(doc, (*section, change.table))
    first_filled = _unmarked(doc, _USER_ROWS, written) if is_from_users else []
    renewed = _keys(doc, _USER_ROWS) if changeset.has_version else []
    if first_filled or renewed:
        version, revisions = _present_stage(doc)
        for key in (*first_filled, *renewed):
            assign(doc, (*_USER_ROWS, key), [version, [*revisions]])


def _unmarked(doc: DocumentWriter, section: tuple[str, str], tables: list[str]) -> list[str]:
    return [key for key in tables if not has_mark(doc, section, key)]


def _note_unconverted(doc: DocumentWriter, changeset: Changeset, tables: list[str]) -> None:
    for rows in changeset.rows:
        for revision in rows.deleted if rows.table == ALEMBIC_VERSIONS else ():
            assign(doc, (*_REVISIONS, revision), True)
    version = user_version(doc) + 1 if changeset.version is None else changeset.version  # which may be set afterwards
    for key in tables:
        assign(doc, (*_UNCONVERTED, key), [version, [*_keys(doc, _REVISIONS)]])


def skipped_migration(doc: DocumentWriter) -> str | None:
    """Return the message for the program, if there is one."""
    present = _present_stage(doc)
    for key in _keys(doc, _UNCONVERTED):
        for passed in _stages(doc, (*_UNCONVERTED, key)):
            for rows in _stages(doc, (*_USER_ROWS, key)):
                behind = [it for it in rows.revisions if it in passed.revisions and it not in present.revisions]
                if behind or rows.version < min(passed.version, present.version):
                    stage = f"revision {behind[0]!r:.80}" if behind else f"version {rows.version}"
                    return (
                        f"the table {key!r:.80} has rows of {stage} that were never migrated, since a new machine has "
                        "run the later migrations before it had those rows. At one machine, convert those that need "
                        "it, but not the rows which the new machine has written or converted. To clear this error, "
                        f"also with Alembic, that transaction ends with PRAGMA user_version = {present.version}"
                    )
    return None


def _present_stage(doc: DocumentWriter) -> _Stage:
    ids = [id for id in ids_in(doc, ALEMBIC_VERSIONS) if plain_record(doc, ALEMBIC_VERSIONS, id) is not ABSENT]
    return _Stage(user_version(doc), ids)


def _keys(doc: DocumentWriter, section: tuple[str, ...]) -> list[str]:
    marks = doc.find(section, MapStore)
    return [] if marks is None else [*marks.keys_in_order(only_live=True)]


def _stages(doc: DocumentWriter, path: tuple[str, ...]) -> Iterator[_Stage]:
    """Yield the concurrent ones."""
    mark = doc.find(path, RegisterStore)
    for _, _, raw in () if mark is None else mark.writes:
        with suppress(msgspec.DecodeError):
            yield _decode_stage(raw)
