"""The dialect for ``gossamer:///DIRECTORY``. Its name stays "sqlite", which Alembic and ``sqlite_where=`` go by."""

from pathlib import Path
from typing import Any

from sqlalchemy import URL, Connection, Engine, event, pool, util
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.exc import ArgumentError
from sqlalchemy.schema import CreateIndex, CreateTable
from sqlalchemy.types import NullType

from gossamer import dbapi
from gossamer.mesh.dbapi.clients import stop_idle
from gossamer.mesh.dbapi.statements import is_schema_change

_MISSING_TABLES = "gossamer.missing_tables"  # in ``Connection.info``: those that its transaction has not found


def _absolute(path: str) -> str:
    """A pool opens connections at any time, also after the working directory has changed."""
    return str(Path(path).expanduser().absolute())


def _directory_in(url: URL) -> str:
    """It is empty if there is none, which only an engine with ``creator=`` can do without."""
    return "" if url.database in (None, "", ":memory:") else _absolute(str(url.database))


_ARGUMENTS: dict[str, Any] = {
    **dict.fromkeys(("invite", "mesh", "name", "secret", "space", "isolation_level"), str),
    **dict.fromkeys(("cached_statements", "detect_types"), int),
    "check_same_thread": util.asbool,
    "secret_file": _absolute,
    "timeout": float,
}
_NODE_ARGUMENTS: dict[str, Any] = {"bootstrap": str, "discovery": util.asbool, "listen": str}


class Compiler(SQLiteCompiler):
    locks = False  # whether the statement has FOR UPDATE

    def for_update_clause(self, select: Any, **options: Any) -> str:
        self.locks = True
        return ""


class Dialect(SQLiteDialect_pysqlite):
    driver = "blocking"
    supports_statement_cache = True
    statement_compiler = Compiler

    @classmethod
    def import_dbapi(cls) -> Any:
        return dbapi

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        from gossamer.dialect.asyncio import AsyncDialect

        return AsyncDialect

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.QueuePool

    def create_connect_args(self, url: URL) -> Any:
        if url.username or url.password or url.host or url.port:
            raise ArgumentError(
                f"{url!r} names no data directory: write gossamer:///relative/path or gossamer:////absolute/path"
            )
        options: dict[str, Any] = {"check_same_thread": False}
        for name, values in url.normalized_query.items():
            if name in _ARGUMENTS:
                options[name] = _ARGUMENTS[name](values[-1])
            elif name in _NODE_ARGUMENTS:
                converted = [*map(_NODE_ARGUMENTS[name], values)]
                options.setdefault("node_in_url", {})[name] = converted if len(converted) > 1 else converted[0]
            else:
                known = ", ".join(sorted({*_ARGUMENTS, *_NODE_ARGUMENTS}))
                raise ArgumentError(f"unknown option {name!r} in the URL: use {known}, or connect_args")
        return [_directory_in(url)], options

    def connect(self, *arguments: Any, node_in_url: dict[str, Any] | None = None, **options: Any) -> Any:
        given = options.get("node", True)  # in ``connect_args``, which must not replace the options of the URL
        if node_in_url and given is not False:
            options["node"] = node_in_url | ({} if given is True else {**given})
        return self._open(*arguments, **options)

    def _open(self, *arguments: Any, **options: Any) -> Any:
        return dbapi.connect(*arguments, **options)

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        event.listen(engine, "engine_disposed", cls.on_disposed)

    @classmethod
    def on_disposed(cls, engine: Engine) -> None:
        """Free the directory, unless other connections of this process use it."""
        if directory := _directory_in(engine.url):
            stop_idle(directory)

    # -- transactions --------------------------------------------------------------------------------------------------

    def do_begin(self, dbapi_connection: Any) -> None:
        dbapi_connection.info.pop(_MISSING_TABLES, None)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """DDL begins a transaction too, so that a migration which is refused halfway leaves nothing."""
        if context is not None and context.compiled is not None:
            if context.isddl:
                statement = _unless_created_meanwhile(statement, context)
            elif context.is_crud or context.compiled.locks:
                _begin(cursor)
        if is_schema_change(statement):  # also as text, as from ``op.execute``
            _begin(cursor)
        cursor.execute(statement, parameters)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        if context is not None and context.is_crud:
            _begin(cursor)
        cursor.executemany(statement, parameters)

    def do_savepoint(self, connection: Connection, name: str) -> None:
        _begin(connection.connection.cursor())  # or its release would commit
        super().do_savepoint(connection, name)  # type: ignore[no-untyped-call]

    # -- reflection ----------------------------------------------------------------------------------------------------

    def has_table(self, connection: Connection, table_name: str, schema: str | None = None, **options: Any) -> bool:
        is_declared = super().has_table(connection, table_name, schema, **options)  # type: ignore[no-untyped-call]
        if is_declared or table_name in _class_columns(connection, schema):
            return True
        connection.info.setdefault(_MISSING_TABLES, set()).add(table_name)
        return False

    def get_view_names(self, connection: Connection, schema: str | None = None, *_: Any, **options: Any) -> list[str]:
        """A table with a class appears as a view, since it is read-only, and no migration should drop it."""
        return sorted(_class_columns(connection, schema))

    def get_columns(self, connection: Connection, table_name: str, schema: str | None = None, **options: Any) -> Any:
        if declared := super().get_columns(connection, table_name, schema, **options):  # type: ignore[no-untyped-call]
            return declared
        columns = _class_columns(connection, schema).get(table_name, [])
        types = {name: self.ischema_names.get(affinity, NullType) for name, affinity in columns}
        return [{"name": name, "type": cls(), "nullable": True, "default": None} for name, cls in types.items()]


def _class_columns(connection: Connection, schema: str | None) -> dict[str, list[tuple[str, str]]]:
    return connection.connection._class_columns() if schema in (None, "main") else {}


def _begin(cursor: Any) -> None:
    connection = cursor.connection
    if not connection.in_transaction and connection._begins != "none":
        cursor.execute("BEGIN")


def _unless_created_meanwhile(statement: str, context: Any) -> str:
    """``create_all`` checks before it has the turn. Another worker or machine may create the same table in between."""
    ddl = context.compiled.statement
    if not isinstance(ddl, CreateTable | CreateIndex) or ddl.if_not_exists:
        return statement
    word, table = ("TABLE", ddl.element) if isinstance(ddl, CreateTable) else ("INDEX", ddl.element.table)
    if table is None or table.name not in context.root_connection.info.get(_MISSING_TABLES, ()):
        return statement
    return statement.replace(f" {word} ", f" {word} IF NOT EXISTS ", 1)
