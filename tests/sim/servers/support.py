"""What the tests of real servers need of the machine."""

import shutil
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
DSN = "postgresql://postgres@db:5432/postgres"

_PRESENT = {
    "Linux": sys.platform == "linux",
    "PostgreSQL": shutil.which("postgres") or Path("/usr/lib/postgresql").is_dir(),
    **{program: shutil.which(program) for program in ("redis-server", "cc")},
    **{name: find_spec(name) for name in ("asyncpg", "psycopg", "psycopg2", "psycopg_pool", "redis", "sqlalchemy")},
}
MISSING = ", ".join(name for name, is_present in _PRESENT.items() if not is_present)


def needs(*names):
    missing = ", ".join(name for name in names if not _PRESENT[name])
    return pytest.mark.skipif(bool(missing), reason=f"real servers in the simulator need {missing}")


def require_servers():
    if MISSING:
        pytest.skip(f"real servers in the simulator need {MISSING}", allow_module_level=True)
