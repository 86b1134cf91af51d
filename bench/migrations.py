"""Seeds of a Django app with 100 migrations: ``python -m bench.migrations [--json] [--beside PYTHON]``.

It compares ``Postgres(setup=function)`` with migrating in each seed. ``--beside`` runs the latter with another Python,
such as one with the previous release. CPU times include the server's. It needs PostgreSQL, Django and psycopg.
"""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

from bench.table import Line, show

MIGRATIONS = 100
TABLES = 20  # each gets one migration that creates it, and the others add indexed columns
SEEDS = 3
WITHIN_S = 600

MANAGE = """
import sys
from django.conf import settings
from django.core.management import execute_from_command_line

database = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "NAME": "postgres", "USER": "postgres"}
settings.configure(
    DATABASES={"default": database}, INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "store"]
)
execute_from_command_line(sys.argv)
"""
COMMAND = """
import time
from django.contrib.auth.models import User
from django.core.management import BaseCommand

class Command(BaseCommand):
    def handle(self, **options):
        for number in range(10):
            User.objects.create(username=f"customer{number}")
            time.sleep(1)
"""
MIGRATION = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [migrations.{operation}]
"""
SCENARIO = """
import os, sys
from gossamer.sim import Postgres, scenario, swarm

def manage(world, command):
    job = world.host(command, "manage.py", args=[command])
    world.run_until(lambda: job.exit_code == 0, within=60)

def migrate(world):
    manage(world, "migrate")

@scenario
def test_store(world):
    postgres = Postgres(setup=migrate if {once} else "")
    world.host("db", postgres)
    if not {once}:
        migrate(world)
    manage(world, "register")
    assert postgres.query("SELECT count(*) FROM django_migrations WHERE app = 'store'") == [({migrations},)]
    assert postgres.query("SELECT count(*) FROM auth_user") == [(10,)]

if __name__ == "__main__":
    for seed in range({seeds}):
        before = sum(os.times()[:4])
        [result] = swarm("seeds.py", [seed])
        if result.broke:
            sys.exit(result.broke)
        print(sum(os.times()[:4]) - before)
"""


def migration(number: int) -> str:
    table = f"table{number % TABLES}"
    if number < TABLES:
        owner = "('owner', models.ForeignKey('auth.User', models.CASCADE))"
        operation = f"CreateModel({table!r}, [('id', models.BigAutoField(primary_key=True)), {owner}])"
    else:
        operation = f"AddField({table!r}, 'column{number}', models.IntegerField(default=0, db_index=True))"
    previous = ("store", f"{number - 1:04}") if number else ("auth", "__first__")
    return MIGRATION.format(dependencies=[previous], operation=operation)


def seeds_ms(python: str, *, once: bool) -> list[float]:
    """Run the seeds in a fresh project, and return the CPU time of each."""
    files = {
        "seeds.py": SCENARIO.format(once=once, migrations=MIGRATIONS, seeds=SEEDS),
        "manage.py": MANAGE,
        "store/__init__.py": "",
        "store/management/commands/register.py": COMMAND,
        "store/migrations/__init__.py": "",
        **{f"store/migrations/{number:04}.py": migration(number) for number in range(MIGRATIONS)},
    }
    with tempfile.TemporaryDirectory() as folder:
        for name, text in files.items():
            path = Path(folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        output = subprocess.check_output([python, "seeds.py"], cwd=folder, timeout=WITHIN_S)
    return [1000 * float(seconds) for seconds in output.split()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--beside", metavar="PYTHON", type=Path, default=sys.executable)
    other_python = str(parser.parse_args().beside.absolute())
    first, *later = seeds_ms(sys.executable, once=True)
    other_first, *other_later = seeds_ms(other_python, once=False)
    reference = "migrating in each seed"
    lines = [
        Line("the first seed", [first], "ms", beside={reference: other_first}),
        Line("a later seed", later, "ms", beside={reference: median(other_later)}, times={reference: 3}),
    ]
    show("migrations", lines, [f"CPU time of {SEEDS} seeds"])


if __name__ == "__main__":
    main()
