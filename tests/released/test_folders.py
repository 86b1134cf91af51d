"""A member running 0.6 keeps and releases the blobs of the folders that the checkout pushes."""

import json
from contextlib import ExitStack

import pytest

from gossamer.sim.extensions.folders.scenarios.folders import read_files, write_files
from tests.mesh.extensions.folders.machines import Machine

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.timeout(900)]


def test_the_only_keeper_is_of_0_6(tmp_path, oldest_python):
    with ExitStack() as cleanup:
        old = Machine(tmp_path / "old", cleanup, oldest_python)
        desk = Machine(tmp_path / "desk", cleanup)
        old.start()
        desk.start("up --no-keeper", join=old)
        for content in (b"1", b"2", b"1"):
            files = {"same": b"same", "changing": content}
            write_files(desk.home / "site", files)
            desk.run("folder push site site")
            assert len(json.loads(old.run("blob list --json"))) == 3  # with the list of files
        desk.run("folder pull site copy")
        assert read_files(desk.home / "copy") == files
        desk.run("folder delete site")
        assert json.loads(old.run("blob list --json")) == []
        assert "Traceback" not in old.log


def test_a_runner_of_0_6_loads_pushes_but_cannot_restart(tmp_path, oldest_python):
    with ExitStack() as cleanup:
        old = Machine(tmp_path / "old", cleanup, oldest_python)
        desk = Machine(tmp_path / "desk", cleanup)
        desk.start()
        old.start("run worker.py --folder code", join=desk)
        write_files(desk.home / "code", {"worker.py": b"from gossamer import Agent\nagent = Agent('worker')"})
        assert "old: runs code@" in desk.run("folder push code code")
        assert "--restart needs" in desk.run("folder push code code --restart", 1)
