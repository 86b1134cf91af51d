"""Runs ``executescript``.

SQLite commits each statement of a script by itself. In one that changes the schema they share a commit here, so that
other machines get the migration whole, and its rows rank as those of a migration (``migrations``). The program sees no
difference: its own transactions and settings end that commit, and the statements before an error stay.

But a script with a refused statement does not begin. The usual rebuild of a table would drop it, and fail to RENAME.
"""

from gossamer.mesh.dbapi.session import Begins, Call, Session
from gossamer.mesh.dbapi.statements import SCHEMA_KINDS, Kind, statement_of, statements_in, without_rollback


def run_script(session: Session, script: str, begins: Begins) -> None:
    statements = [(sql, statement_of(sql).kind) for sql in statements_in(script)]
    kinds = {kind for _, kind in statements}
    migrations = session.transaction.migrations
    migrations.script = "sets version" if "set version" in kinds else "other"
    try:
        if begins == "all" or kinds.isdisjoint(SCHEMA_KINDS):
            for sql, _ in statements:
                session.execute(sql, Call(), begins)
        else:
            _run_together(session, statements)
    finally:
        migrations.script = None


def _run_together(session: Session, statements: list[tuple[str, Kind]]) -> None:
    is_shared = False  # the open transaction, which is then not the program's
    try:
        for sql, kind in statements:
            is_write = kind == "write" or kind in SCHEMA_KINDS
            if is_shared and not is_write and kind not in ("read", "read version", "describe"):
                is_shared = False
                session.commit()
            if is_write and not session.transaction.is_open:
                is_shared = True
                session.execute("BEGIN", Call(), "none")
            session.execute(without_rollback(sql) if is_shared and kind == "write" else sql, Call(), "none")
    except BaseException as error:
        if is_shared and not isinstance(error, Exception):  # such as Ctrl-C
            session.rollback()
        raise
    finally:
        if is_shared:
            session.commit()
