"""The reserved keys under which tables and defaults keep their marks: hidden registers with replicated metadata.

A mark records what the data itself cannot show. The tombstone of a deleted record is one example. ``tables.reading``
and ``defaults.marks`` list them all. They are unrelated to ``Store.mark``, which is a fingerprint.

Marks are stored in ordinary maps, so they need no operations of their own. Values, keys, events and conflicts leave
them out.
"""

import hashlib
from collections.abc import Sequence
from typing import Any

from gossamer.crdt.core.value import Value, canonical

TABLE_MARKS = "$gossamer/"  # followed by the key of the table; below it: a section, then the id of a record
RECORDS = "records"  # the section that lists the records that exist
PARTS = "parts"  # the section that lists what edits have added to a record, or removed from it
CHANGED = "changed"  # the section that notes the edits of a record
OPTIONS = "options"  # the section that describes the table itself, by the name of an option in place of an id
DEFAULT_MARKS = "$gossamer.defaults"  # below it: the first two keys of a default's path


def is_reserved(key: str) -> bool:
    """Whether this top-level key holds marks."""
    return key == DEFAULT_MARKS or key.startswith(TABLE_MARKS)


def trash_option(key: str) -> tuple[str, str, str]:
    """The path of the register that exists if the table ``key`` has a trash."""
    return (TABLE_MARKS + key, OPTIONS, "trash")


def subject_of(path: Sequence[Any]) -> tuple[Any, ...]:
    """Return the first two steps of ``path``, which in a table are its key and the id of a record.

    For the path of a mark, return those of the place that the mark describes.
    """
    key = path[0]
    if key == DEFAULT_MARKS:
        return tuple(path[1:3])
    if key.startswith(TABLE_MARKS):
        return (key.removeprefix(TABLE_MARKS), *path[2:3])
    return tuple(path[:2])


def key_for(value: Value) -> str:
    """A short key that stands for ``value``, which may be too long to be one."""
    return hashlib.blake2b(canonical(value), digest_size=8).hexdigest()
