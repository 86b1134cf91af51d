"""The code of the tutorial, the reference and the README runs as it is printed."""

import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from tests.lan.lan import free_ports
from tests.mesh.cli.nodes import until
from tests.test_docs import ROOT, Reader, blocks

pytestmark = [pytest.mark.slow, pytest.mark.posix]


class Visitor(Reader):
    """It waits for the sites to merge before it lists their rows. A comment tells it when to stop the servers."""

    def type(self, command, *expected):
        if command.startswith("curl localhost"):
            until(lambda: self.succeeds(f"{command.partition(' #')[0]} --silent | grep -qF {shlex.quote(expected[0])}"))
        output = super().type(command.replace("curl", "curl --silent"), *expected)
        while "then stop" in command and self.running:
            server = self.running.pop()
            self.press_ctrl_c(server)
            assert "Traceback" not in server.communicate()[0]
        return output


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_tutorial_runs_as_typed_and_in_order(tmp_path):
    """Its ports are replaced by free ones, and its sites meet on loopback."""
    pytest.importorskip("sqlmodel")
    first, second, hall, van = free_ports(4)
    own = f"&discovery=false&listen=127.0.0.1:{{dict(hall={hall}, van={van})[os.environ['SITE']]}}"
    replacements = {"8001": first, "8002": second, 'mesh.secret")\n': f'mesh.secret{own}&bootstrap=127.0.0.1:{van}")\n'}
    pattern = re.compile("|".join(map(re.escape, replacements)))
    page = blocks("docs/tutorials/sql-app.md")
    with ExitStack() as cleanup:
        visitor = Visitor(tmp_path, cleanup)
        visitor.follow([(kind, pattern.sub(lambda found: str(replacements[found[0]]), text)) for kind, text in page])


def test_the_examples_of_the_reference_and_the_readme(tmp_path):
    pytest.importorskip("sqlalchemy")
    (_, reference), (_, migrations), *_ = blocks("docs/reference/sql.md")
    (readme,) = (text for _, text in blocks("README.md") if text.startswith("# orm.py"))
    (recipe,) = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/reference/sql.md").read_text(encoding="utf-8"), re.DOTALL)
    with closing(sqlite3.connect(tmp_path / "app.db")) as app:
        for name in ("customer", "item", "sale", "alembic_version"):
            app.executescript(f"CREATE TABLE {name} (n); INSERT INTO {name} VALUES (1)")
    with ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.type("gossamer secret > mesh.secret")

        def run(code):
            command = [sys.executable, "-c", code]
            return subprocess.check_output(command, cwd=tmp_path, env=reader.variables, text=True)

        alone = 'node={"discovery": False, "listen": "127.0.0.1:0"}, secret_file='
        assert run(reference.replace("secret_file=", alone)) == "[('tea', 3)]\n"
        steps = [["CREATE TABLE n (n)", "INSERT INTO n VALUES (1)"], ["UPDATE n SET n = n * 100"]]
        migrating = f"migrations = {steps}\n{migrations}print(*db.execute('SELECT * FROM n'))"
        for _ in range(2):
            assert run(reference.replace("secret_file=", alone).replace("db.close()", migrating)).endswith("(100,)\n")
        run(readme.replace("?", "?discovery=false&listen=127.0.0.1:0&"))
        assert "ann@example.org" in reader.type("gossamer sql 'SELECT email FROM member' --data club")
        shutil.rmtree(tmp_path / "shop")
        assert reader.type(recipe).count("1 added") == 4
