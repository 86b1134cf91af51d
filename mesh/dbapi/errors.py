"""The errors of connections. They are those of ``sqlite3``, which libraries know."""

import sqlite3

from gossamer.crdt.core.errors import ChangeTooLarge
from gossamer.crdt.core.root_errors import MayHaveHappened, MeshError, ValueRefused
from gossamer.transport.errors import Misuse

ONLY_A_COPY = "the file is only a copy of the replicated tables"
ONLY_TABLES = "only tables and indexes replicate"
LEAVE_OUT = "leave that clause out"
USE_THE_CLASS = "use client.table(), which runs its validators"


class InsideBlock(Misuse, sqlite3.ProgrammingError):
    """A connection would wait for the turn that its own caller holds."""


class OnOwnLoop(Misuse, sqlite3.ProgrammingError):
    """A connection would block the event loop that has to answer it."""


def refusal(what: str, advice: str) -> sqlite3.NotSupportedError:
    return sqlite3.NotSupportedError(f"{what} is not supported in a gossamer database: {advice}")


def with_code[E: sqlite3.Error](error: E, name: str) -> E:
    """Give ``error`` the attributes by which programs tell SQLite's errors apart."""
    error.sqlite_errorname = name
    error.sqlite_errorcode = getattr(sqlite3, name)
    return error


def translated(error: Exception, *, is_commit: bool = False) -> sqlite3.Error:
    """Return the error to raise for one of a client."""
    outcome = ". Nothing was written" if is_commit and not isinstance(error, MayHaveHappened) else ""
    if isinstance(error, ChangeTooLarge | ValueRefused):
        return with_code(sqlite3.DataError(f"{error}{outcome}"), "SQLITE_TOOBIG")
    if isinstance(error, TimeoutError) and not isinstance(error, MeshError):
        return with_code(sqlite3.OperationalError(f"database is locked: {error}"), "SQLITE_BUSY")
    return with_code(sqlite3.OperationalError(f"{error}{outcome}"), "SQLITE_IOERR")


def code_of(error: BaseException) -> int:
    """Return SQLite's primary result code, or 0 if the error has none."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF
