"""Runs the statements of one connection, and begins and ends its transactions as ``sqlite3`` does."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from itertools import count
from typing import Any, Literal, NamedTuple

from gossamer.crdt.declared.changeset import ALEMBIC_VERSIONS
from gossamer.crdt.declared.declaration import scratch_database
from gossamer.crdt.declared.derived_schema import DECLARED_SQL
from gossamer.crdt.declared.syntax import folded, parse
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.mesh.dbapi.class_tables import ClassTables
from gossamer.mesh.dbapi.client_file import MASTER, OPEN_TRIES_MAX, ClientFile, replaced_error
from gossamer.mesh.dbapi.errors import USE_THE_CLASS, code_of, refusal, with_code
from gossamer.mesh.dbapi.inserts import target_of
from gossamer.mesh.dbapi.node_calls import NodeCalls
from gossamer.mesh.dbapi.pragmas import user_version
from gossamer.mesh.dbapi.results import Result
from gossamer.mesh.dbapi.statements import Statement, statement_of, without_rollback
from gossamer.mesh.dbapi.transaction import Transaction

# Which writes begin a transaction that the program has to commit.
type Begins = Literal["none", "as in sqlite3", "all"]

_COMPILATIONS = count()


class Call(NamedTuple):
    """The arguments of a statement. If it ``is_many``, ``parameters`` has those for each run."""

    parameters: Any = ()
    is_many: bool = False
    row_factory: Any = None
    text_factory: Any = str


class _DoesNotCompile(Exception):
    """Its cause is the error for the program."""


class Session:
    """Any thread may call it. Its methods raise ``sqlite3.Error``."""

    def __init__(self, calls: NodeCalls, options: dict[str, Any]) -> None:
        self.file = ClientFile(calls, options)
        self.transaction = Transaction(self.file, calls)
        self.total_changes = 0
        self._calls = calls
        self._class_tables = ClassTables(self.file, calls)
        self._ends_with_savepoint = False  # the open transaction, which has begun with that

    def execute(self, sql: str, call: Call, begins: Begins) -> Result:
        self._calls.require_other_thread()  # also for a read, which needs the node only now and then
        statement = statement_of(sql)
        if call.is_many and statement.kind != "write":
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        is_version = statement.kind == "read version" or (
            statement.name == ALEMBIC_VERSIONS and statement.kind == "read"
        )
        if is_version and (skipped := self._calls.skipped_migration()):
            raise _error(skipped)
        with self.file.lock:
            if self.file.before_close is not None:
                self.file.finish_reading()
            if statement.kind == "read" and not self.transaction.is_open:
                return self._read_alone(statement.sql, call)
            try:
                return self._execute(statement, call, begins)
            except sqlite3.Error as error:
                self._after_error(error)
                raise

    def commit(self) -> None:
        with self.file.lock:
            if self.transaction.is_open:
                self.file.finish_reading()
                try:
                    self.transaction.commit()
                finally:
                    self._class_tables.detach()

    def rollback(self) -> None:
        with self.file.lock:
            if self.transaction.is_open:
                self.file.finish_reading()
                self.transaction.rollback()
                self._class_tables.detach()

    def close(self) -> None:
        with self.file.lock:
            self.file.before_close = None
            try:
                self.transaction.rollback()
            finally:
                self.file.close()

    def connection(self) -> Connection:
        """Return SQLite's connection for a read. The caller holds the lock of ``file``."""
        self.file.finish_reading()
        return self.transaction.connection if self.transaction.is_open else self.file.readable()

    def configure(self, name: object, setting: Callable[[Connection], object]) -> None:
        """Make a setting now, and again whenever the file is opened. It replaces the one with that ``name``."""
        with self.file.lock:
            setting(self.connection())
            self.file.settings[name] = setting

    # -- by the kind of statement --------------------------------------------------------------------------------------

    def _execute(self, statement: Statement, call: Call, begins: Begins) -> Result:
        transaction = self.transaction
        match statement.kind:
            case "read":
                return self._read(transaction.connection, statement.sql, call)
            case "read version":
                return self._read_version(statement, call)
            case "describe":
                return self._describe(statement.sql, call)
            case "setting":
                result = self._run(self.connection(), statement.sql, call)
                if not (transaction.is_open and statement.name == "foreign_keys"):  # where SQLite ignores it
                    self.file.settings[statement.name] = lambda connection: connection.execute(statement.sql)
                return result
            case "begin" | "commit" | "rollback":
                self._control(statement, begins)
                return Result()
            case "savepoint" | "release" | "rollback to":
                return self._savepoint(statement, call, begins)
        if transaction.is_open:
            return self._write_in_transaction(statement, call)
        return self._first_write(statement, call, begins)

    def _control(self, statement: Statement, begins: Begins) -> None:
        if statement.kind == "begin" and self.transaction.is_open:
            raise _error("cannot start a transaction within a transaction")
        if statement.kind != "begin" and not self.transaction.is_open and begins != "all":
            raise _error(f"cannot {statement.kind} - no transaction is active")
        if statement.sql.lower() != statement.kind:
            self._check_syntax(statement)
        if statement.kind == "begin":
            self._begin()
        elif statement.kind == "commit":
            self.commit()
        else:
            self.rollback()

    def _check_syntax(self, statement: Statement) -> None:
        self.connection().execute(f"EXPLAIN {statement.sql.lstrip(';')}").close()

    def _begin(self) -> None:
        self._ends_with_savepoint = False
        self.transaction.begin()

    def _savepoint(self, statement: Statement, call: Call, begins: Begins) -> Result:
        transaction = self.transaction
        name = folded(statement.name)
        if statement.kind != "savepoint" and name not in transaction.savepoints:
            raise _error(f"no such savepoint: {statement.name}")
        if not transaction.is_open:
            self._check_syntax(statement)
            self._begin()
            self._ends_with_savepoint = begins != "all"
        result = self._run(transaction.connection, statement.sql, call)
        names = transaction.savepoints
        if statement.kind == "savepoint":
            names.append(name)
            return result
        while names[-1] != name:
            names.pop()
        if statement.kind == "rollback to":
            transaction.on_undo()
            return result
        names.pop()
        if self._ends_with_savepoint and not names:
            self.commit()
        return result

    def _first_write(self, statement: Statement, call: Call, begins: Begins) -> Result:
        stays_open = begins == "all" or (begins == "as in sqlite3" and statement.begins_implicitly)
        if call.is_many and not stays_open:  # SQLite would commit each run by itself. Here they share one commit
            statement = statement._replace(sql=without_rollback(statement.sql))
        try:
            self._begin()
            result = self._write(statement, call)
        except _DoesNotCompile as failure:
            self.rollback()
            raise failure.args[0] from None
        except Exception as error:
            self._after_error(error)
            if not stays_open:
                self.commit()  # as in SQLite, for the rows before the error in OR FAIL or ``executemany``
            raise
        except BaseException:
            self.rollback()
            raise
        if not stays_open:
            self.commit()
        return result

    def _write_in_transaction(self, statement: Statement, call: Call) -> Result:
        try:
            return self._write(statement, call)
        except _DoesNotCompile as failure:
            raise failure.args[0] from None

    def _after_error(self, error: Exception) -> None:
        """SQLite may have ended the transaction by itself, as for OR ROLLBACK. The turn must end with it."""
        connection = self.file.connection
        if connection is not None and isinstance(error, sqlite3.Error) and self.file.give_up_after(error):
            self.rollback()
            raise replaced_error() from error
        if connection is not None and not connection.in_transaction:
            self.rollback()

    # -- running -------------------------------------------------------------------------------------------------------

    def _read_alone(self, sql: str, call: Call) -> Result:
        """A read outside of a transaction can be repeated on a new file."""
        for _ in range(OPEN_TRIES_MAX):
            connection = self.file.readable()
            try:
                result = self._read(connection, sql, call)
            except sqlite3.Error as error:
                if not self.file.give_up_after(error):
                    raise
            else:
                if self.file.is_intact():
                    return result
                self.file.close()
        raise replaced_error()

    def _read(self, connection: Connection, sql: str, call: Call) -> Result:
        try:
            return self._run(connection, sql, call, is_whole=False)
        except sqlite3.OperationalError as error:
            tables = self._class_tables.named_in(connection, sql) if code_of(error) == sqlite3.SQLITE_ERROR else []
            if not tables:
                raise
        with self._class_tables.readable(connection, tables):
            return self._run(connection, sql, call)

    def _write(self, statement: Statement, call: Call) -> Result:
        """Raises ``_DoesNotCompile``."""
        if statement.kind != "write":
            try:
                self.transaction.change_schema(statement, call.parameters)
            except sqlite3.Error as error:
                raise _DoesNotCompile(error) from None
            return Result()
        connection = self.transaction.connection
        text = self.transaction.begin_write(statement.sql)
        try:
            return self._counted(self._run(connection, text, call))
        except sqlite3.OperationalError as error:
            if code_of(error) != sqlite3.SQLITE_ERROR or _compile_error(connection, text) is None:
                raise
            failure = error
        tables = self._class_tables.named_in(connection, statement.sql)
        target = folded(target_of(parse(statement.sql)).name)
        if any(folded(table.key) == target for table in tables):
            raise _DoesNotCompile(refusal("writing a table with a class", USE_THE_CLASS))
        if not tables:
            # The message for the program's own text has the right number of columns.
            raise _DoesNotCompile(_compile_error(connection, statement.sql) or failure)
        with self._class_tables.readable(connection, tables):
            return self._counted(self._run(connection, text, call))

    def _counted(self, result: Result) -> Result:
        self.total_changes += max(result.rowcount, 0)
        return result

    def _read_version(self, statement: Statement, call: Call) -> Result:
        """Return the very number that the next migration is checked against."""
        connection = self.connection()
        connection.execute(statement.sql, call.parameters).close()  # for its errors
        version = user_version(connection)
        self.transaction.on_version_read(version)
        return self._run(connection, f"SELECT {version} AS user_version", call)

    def _describe(self, sql: str, call: Call) -> Result:
        connection = self.connection()
        if not connection.execute(f"SELECT 1 FROM {DECLARED_SQL} LIMIT 1").fetchall():
            return self._run(connection, sql, call)
        select = f"SELECT +sql FROM {MASTER} WHERE name NOT GLOB 'sqlite_*' ORDER BY type DESC"
        with closing(scratch_database(declared for (declared,) in connection.execute(select).fetchall())) as scratch:
            return self._run(scratch, sql, call)

    def _run(self, connection: Connection, sql: str, call: Call, *, is_whole: bool = True) -> Result:
        cursor = connection.cursor()
        cursor.row_factory = call.row_factory
        connection.text_factory = call.text_factory
        try:
            (cursor.executemany if call.is_many else cursor.execute)(sql, call.parameters)
            result = Result()
            result.begin(self.file, cursor, is_whole=is_whole)
            return result
        except BaseException:
            cursor.close()  # a traceback would keep it, and its snapshot
            raise
        finally:
            connection.text_factory = str


def _compile_error(connection: Connection, sql: str) -> sqlite3.Error | None:
    try:
        # The comment keeps Python from using a statement that it has compiled earlier.
        connection.execute(f"EXPLAIN /* {next(_COMPILATIONS)} */ {sql.lstrip(';')}").close()
    except sqlite3.OperationalError as error:
        return error
    except sqlite3.ProgrammingError:
        pass  # it only lacks its parameters
    return None


def _error(text: str) -> sqlite3.OperationalError:
    return with_code(sqlite3.OperationalError(text), "SQLITE_ERROR")
