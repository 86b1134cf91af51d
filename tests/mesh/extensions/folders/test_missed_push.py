"""A runner that returns after a push, when no command waits for its outcome."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.lan.lan import NEVER_S, eventually
from tests.mesh.extensions.folders.machines import Machine
from tests.mesh.extensions.folders.test_commands import RUN, answer, push

pytestmark = [pytest.mark.posix, pytest.mark.slow, pytest.mark.timeout(900)]


def test_doctor_fails_while_a_runner_answers_with_old_code(tmp_path):
    with ExitStack() as cleanup:
        desk = Machine(tmp_path / "desk", cleanup)
        attic = Machine(tmp_path / "attic", cleanup)
        desk.start()
        runner = attic.start(RUN, join=desk)
        push(desk, "ANSWER = 'old'")
        attic.run("leave")
        runner.wait(NEVER_S)
        printed = push(desk, "ANSWER = open('installed').read()")
        assert "offline or restarting: attic" in printed
        assert "new folder" not in printed
        assert "no online member runs it. Other folders: code" in desk.run("folder push cdoe code")

        attic.start(RUN, join=desk)
        eventually(lambda: "running worker.py" in attic.log.partition("returning to")[2], within_s=60)
        eventually(lambda: "active" in desk.run("agents"), within_s=30)
        assert answer(desk)[0] == "old"
        for machine in (desk, attic):
            assert "attic runs code@" in machine.run("doctor", 1)

        (attic.home / "installed").write_text("new")
        desk.run("folder push code code")
        assert answer(desk)[0] == "new"
        assert "attic runs" not in desk.run("doctor")
