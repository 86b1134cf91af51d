"""`.ci/full` runs its stages, and sums up what they did. These tests replace the work of each stage."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

CI = Path(__file__).parent.parent / ".ci"
MAIN = ["gate", "cases", "slow", "properties", "releases", "regressions", "newest", "pyinstaller", "scale"]
STAGE = """
echo "$1" >>../started
test ! -f "../$1" || . "../$1"
"""
SKIPPING = """
import pytest

@pytest.mark.parametrize("case", ["a - b", "[c]"])
def test_cases(case):
    pytest.skip("it needs a server")
"""

pytestmark = pytest.mark.skipif(not all(map(shutil.which, ["git", "setpriv"])), reason="needs git and util-linux")


class Checkout:
    def __init__(self, folder):
        self.folder = folder
        self.root = folder / "a checkout"
        shutil.copytree(CI, self.root / ".ci", ignore=shutil.ignore_patterns("logs"))
        shutil.copy(CI.parent / ".gitignore", self.root)
        *definitions, _ = (CI / "stage").read_text(encoding="utf-8").splitlines()
        (self.root / ".ci/stage").write_text("\n".join(definitions) + STAGE)
        (self.root / "Makefile").write_text("PREVIOUS := .venv-HEAD\n")
        self.environment = {"PATH": os.environ["PATH"]}
        self.git("init")
        self.commit()

    def git(self, *arguments):
        subprocess.run(["git", *arguments], cwd=self.root, env=self.environment, check=True, capture_output=True)

    def commit(self):
        self.git("add", ".")
        self.git("-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-m", "A change")

    def define(self, stage, script):
        (self.folder / stage).write_text(script)

    def full(self, *arguments):
        command = [self.root / ".ci/full", *arguments]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)

    def started(self):
        return (self.folder / "started").read_text().split()


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


@pytest.mark.parametrize(("code", "result"), [(1, "failed; to repeat it: .ci/full slow"), (77, "skipped: the cause")])
def test_the_status_is_0_only_when_every_stage_has_passed(checkout, code, result):
    checkout.define("slow", f"echo the cause; exit {code}")
    done = checkout.full()
    assert done.returncode == 1
    assert checkout.started() == MAIN
    results = re.findall(r"^(\w+) +\d+:\d\d min  (.*)", done.stdout.partition("== results")[2], re.M)
    assert results == [(stage, result if stage == "slow" else "passed") for stage in MAIN]
    assert (checkout.root / ".ci/logs/slow.log").read_text() == "the cause\n"

    checkout.define("slow", "")
    assert checkout.full("slow", "windows").returncode == 0
    assert checkout.started() == [*MAIN, "slow", "windows"]


def test_the_summary_names_each_skipped_test_with_its_reason(checkout):
    (checkout.folder / "test_some.py").write_text(SKIPPING)
    root = CI.parent
    command = f"-m pytest -p no:cacheprovider -p tests.conftest --rootdir . {checkout.folder / 'test_some.py'}"
    checkout.define("slow", f"cd .. && PYTHONPATH={root} {sys.executable} {command}")
    done = checkout.full("slow")
    assert "by stage\nslow: test_some.py::test_cases: it needs a server\n== results" in done.stdout


def test_a_run_ends_with_the_stages_whose_inputs_have_changed(checkout):
    assert checkout.full().stdout.endswith("since the last release (HEAD)\n")
    (checkout.root / "Dockerfile").write_text("FROM scratch")
    checkout.git("add", ".")
    assert checkout.full().stdout.endswith("(HEAD)\n.ci/full vm-containers\n")


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_a_killed_run_ends_its_stage(checkout, name):
    os.mkfifo(checkout.folder / "pipe")
    checkout.define("cases", "sleep 1000 >../pipe")
    with (
        subprocess.Popen([checkout.root / ".ci/full"], env=checkout.environment) as run,
        (checkout.folder / "pipe").open() as pipe,
    ):
        run.send_signal(signal.Signals[name])
        pipe.read()  # returns when `sleep` has ended
    assert checkout.started() == ["gate", "cases"]


def test_a_stage_fails_at_the_time_limit(checkout):
    checkout.define("slow", "sleep 1000")
    checkout.environment["GOSSAMER_STAGE_SECONDS"] = "1"
    assert "failed at the limit" in checkout.full("slow").stdout


def test_an_unknown_name_runs_nothing(checkout):
    assert checkout.full("gate", "solw").returncode == 2
    assert not (checkout.folder / "started").exists()


def test_each_stage_is_a_main_one_or_has_inputs_that_exist():
    text = (CI / "stage").read_text(encoding="utf-8")
    defined = [name.replace("_", "-") for name in re.findall(r"^stage_(\w+)\(\)", text, re.M)]
    rows = [line.split() for line in re.search(r'INPUTS="\n(.*?)"', text, re.S)[1].splitlines()]
    assert sorted([*MAIN, *(name for name, *_ in rows)]) == sorted(defined)
    assert [path for _, *paths in rows for path in paths if not (CI.parent / path).exists()] == []
