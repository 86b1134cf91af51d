"""Machines that the previous release has paired, on one side or on both."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from gossamer.mesh.base.own_mesh import RUN_VARIABLE
from tests.mesh.cli.test_pair import LOCAL, SECRET, machine
from tests.mesh.cli.test_paired import script
from tests.mesh.cli.test_up import gossamer
from tests.systemd import systemd

pytestmark = [pytest.mark.released, pytest.mark.previous, pytest.mark.skipif(sys.platform != "linux", reason="systemd")]


@pytest.mark.parametrize("old", ["desk", "laptop", "desk laptop"])
def test_both_sides_take_paired_members_and_a_service(old, previous_python, tmp_path, monkeypatch):
    # Neither a service nor the previous release knows of this run. Their own homes keep these nodes apart.
    monkeypatch.delenv(RUN_VARIABLE, raising=False)
    monkeypatch.setattr("gossamer.pytest_plugin.current_run", None)
    homes = {name: machine(tmp_path / name) | {"HOME": str(tmp_path / name)} for name in ("desk", "laptop")}
    (tmp_path / "mesh.secret").write_text(SECRET)
    with ExitStack() as exits:

        def first_line(name, *words):
            command = [previous_python if name in old else sys.executable, "-m", "gossamer", *words]
            env = homes[name] | ({"PYTHONPATH": ""} if name in old else {})
            process = subprocess.Popen(command, env=env, cwd=tmp_path, stdout=subprocess.PIPE, text=True)
            exits.enter_context(process)
            exits.callback(process.kill)
            return process.stdout.readline()

        def up(name, *words):
            return json.loads(first_line(name, "up", name, "--json", "--no-discovery", *LOCAL, *words))["id"]

        ids = {"desk": up("desk", "--mesh", "lab", "--secret-file", "mesh.secret")}
        ids["laptop"] = up("laptop", *first_line("desk", "pair").partition("gossamer up")[2].split())
        assert gossamer(homes["laptop"], "put", "owner", "ann", "--confirm", "one", "--timeout", "90").returncode == 0
        for name, home in homes.items():
            assert script(home) == "lab ann\n"
            manager = exits.enter_context(systemd(home))
            assert gossamer(manager.env, "service", "install").returncode == 0
            manager.reboot()
            status = json.loads(gossamer(home, "status", "--json").stdout)
            assert (status["id"], status["name"], status["loopback_only"]) == (ids[name], name, True)
