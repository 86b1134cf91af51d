"""`.ci/full` keeps results by commit, and continues an interrupted run. These tests give it their own stages."""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

CI = Path(__file__).parent.parent / ".ci"
STAGE = """#!/bin/sh
test "$1" != --list || exec printf 'first\\nsecond\\nskips\\n'
echo "$1" >>../started
test ! -f "../$1" || . "../$1"
"""

pytestmark = pytest.mark.skipif(not all(map(shutil.which, ["git", "setpriv"])), reason="needs git and util-linux")


class Checkout:
    def __init__(self, folder):
        self.folder = folder
        self.root = folder / "a checkout"
        shutil.copytree(CI, self.root / ".ci", ignore=shutil.ignore_patterns("results"))
        shutil.copy(CI.parent / ".gitignore", self.root)
        (self.root / ".ci/stage").write_text(STAGE)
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

    def status(self):
        done = self.full("--status")
        return done.returncode, re.findall(r"^\w+ +(passed|failed|skipped|not run)", done.stdout, re.M)

    def started(self):
        return (self.folder / "started").read_text().split()


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


@pytest.mark.parametrize(("code", "result"), [(1, "failed"), (77, "skipped")])
def test_the_status_is_0_only_when_every_stage_has_passed(checkout, code, result):
    assert checkout.status() == (1, ["not run"] * 3)
    checkout.define("first", f"echo the cause; exit {code}")
    assert checkout.full().returncode == 1
    assert checkout.status() == (1, [result, "passed", "passed"])
    assert [log.read_text() for log in checkout.root.glob(".ci/results/*/first.log")] == ["the cause\n"]

    checkout.define("first", "")
    assert checkout.full("first").returncode == 0
    assert checkout.status() == (1, ["passed", "passed", "not run"])
    assert checkout.full().returncode == 0
    assert checkout.status() == (0, ["passed"] * 3)
    assert checkout.started() == ["first", "second", "skips", "first", "skips"]


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_a_killed_run_ends_its_stage_and_continues_there(checkout, name):
    os.mkfifo(checkout.folder / "pipe")
    checkout.define("second", "sleep 1000 >../pipe")
    with (
        subprocess.Popen([checkout.root / ".ci/full"], env=checkout.environment) as run,
        (checkout.folder / "pipe").open() as pipe,
    ):
        second_run = checkout.full()
        run.send_signal(signal.Signals[name])
        pipe.read()  # returns when `sleep` has ended
    assert "another run" in second_run.stderr
    assert checkout.status() == (1, ["passed", "not run", "not run"])

    checkout.define("second", "")
    assert checkout.full().returncode == 0
    assert checkout.started() == ["first", "second", "second", "skips"]


@pytest.mark.parametrize("file", ["new.py", ".ci/run"])
def test_results_count_only_for_the_commit_that_was_checked(checkout, file):
    checkout.full()
    (checkout.root / file).write_text("")
    assert checkout.status() == (1, ["not run"] * 3)
    checkout.full()
    assert checkout.status() == (1, ["passed"] * 3)
    checkout.commit()
    assert checkout.status() == (1, ["not run"] * 3)
    checkout.git("checkout", "HEAD~")
    assert checkout.status() == (0, ["passed"] * 3)


def test_an_edit_during_a_stage_discards_its_result(checkout):
    checkout.define("second", "touch new.py")
    assert "changed during second" in checkout.full().stderr
    (checkout.root / "new.py").unlink()
    assert checkout.status() == (1, ["passed", "not run", "not run"])


def test_a_stage_fails_at_the_time_limit(checkout):
    checkout.define("first", "sleep 1000")
    checkout.environment["GOSSAMER_STAGE_SECONDS"] = "1"
    assert "failed at the limit" in checkout.full("first").stdout


def test_the_simulation_of_a_thousand_nodes_has_a_longer_limit(checkout):
    (checkout.root / ".ci/stage").write_text(STAGE.replace("first", "soak-thousand"))
    checkout.define("soak-thousand", "sleep 1000")
    checkout.environment["GOSSAMER_STAGE_SECONDS"] = "1"
    assert "failed at the limit of 4 s" in checkout.full("soak-thousand").stdout


def test_an_unknown_name_runs_nothing(checkout):
    assert checkout.full("first", "thrid").returncode == 2
    assert checkout.status() == (1, ["not run"] * 3)


def test_the_list_has_each_stage_that_is_defined():
    listed = subprocess.check_output([CI / "stage", "--list"], text=True).split()
    defined = re.findall(r"^stage_(\w+)\(\)", (CI / "stage").read_text(encoding="utf-8"), re.M)
    assert {re.sub(r"-\d+$", "", name).replace("-", "_") for name in listed} == set(defined)
    assert listed[-1] == "skips"
