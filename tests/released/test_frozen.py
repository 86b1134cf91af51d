"""The data of every release opens whole, and the names and programs of the previous release work (README.md)."""

import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.released.checks import (
    HERE,
    LIMIT_S,
    assert_all_are_excused,
    check_api,
    check_data,
    check_program,
    excused,
    expected,
)

pytestmark = [pytest.mark.released, pytest.mark.timeout(LIMIT_S + 60)]

API = [f"api/{part}" for part in ("secret", "invited", "machines", "names", "config")]
RELEASES = sorted(f"data/{file.parent.name}" for file in HERE.glob("data/*/expected.json"))
DATA = [f"{release}/{kind}" for release in RELEASES for kind in expected(release)]
PROGRAMS = [f"programs/{name}" for name in expected("programs")]

# What `.ci/run` selects with `-k gate`. Releases 0.1 to 0.5 have the formats 1 to 5, 0.6 to 0.8 have 6, and 0.9 has 7.
GATE = {
    *API,
    "data/0.1/killed",
    "data/0.2/tasks",
    "data/0.3/tasks",
    "data/0.4/tables",
    "data/0.5/killed",
    "data/0.6/rows",
    "data/0.8/tasks",
    *(f"data/0.9/{kind}" for kind in ("sql", "killed", "backup", "apart", "tables", "blobs", "each", "tasks")),
}
MODULES = {  # the optional ones that a part needs
    "data/0.2/a2a": "a2a",
    "data/0.3/a2a": "a2a",
    "data/0.4/a2a": "a2a",
    "data/0.4/yjs": "pycrdt",
    "data/0.7/backup": "pyrage",
    "data/0.9/club": "alembic",
    "programs/a2a_clients.py": "a2a",
    "programs/cluster.py": "distributed",
    "programs/mcp_clients.py": "mcp",
    "programs/sql_alembic.py": "alembic",
    "programs/sql_async.py": "sqlalchemy",
    "programs/sql_orm.py": "sqlalchemy",
    "programs/sql_pandas.py": "pandas sqlalchemy",
    "programs/vault.sh": "pyrage",
    "programs/yjs_notes.py": "pycrdt",
}
NEEDS_POSTGRES = "programs/migrations.py"


def has_postgres():
    return shutil.which("initdb") or shutil.which("pg_config") or any(Path("/usr/lib/postgresql").glob("*/bin/initdb"))


def cases(parts):
    for part in parts:
        missing = [module for module in MODULES.get(part, "").split() if not find_spec(module)]
        marks = [pytest.mark.skip(f"{module} is not installed") for module in missing]
        if part == NEEDS_POSTGRES and not has_postgres():
            marks.append(pytest.mark.skip("PostgreSQL is not installed"))
        yield pytest.param(part, id=f"{part}-gate" if part in GATE else part, marks=marks)


@pytest.mark.parametrize("part", list(cases(API)))
def test_api_is_still_there(part):
    assert_all_are_excused(check_api(part.removeprefix("api/")))


@pytest.mark.parametrize("part", list(cases(DATA)))
def test_data_opens_whole(part):
    release, _, kind = part.rpartition("/")
    assert_all_are_excused(check_data(release, kind))


@pytest.mark.parametrize("part", list(cases(PROGRAMS)))
def test_program_prints_what_it_printed(part):
    assert_all_are_excused(check_program(part.removeprefix("programs/")))


def test_the_gate_names_only_parts_that_exist():
    assert GATE.issubset([*API, *DATA])


def test_the_gate_refuses_an_excuse_without_a_reason():
    assert [line for line, reason in excused().items() if not (isinstance(reason, str) and reason.strip())] == []
