"""A user's tests stay apart from the running app, and with ``own_mesh`` from each other."""

import subprocess
import sys
import uuid

import pytest

from gossamer import DataOfAnotherMesh, Node
from gossamer.mesh.base.own_mesh import VARIABLE
from tests.test_docs import blocks, environment

pytestmark = pytest.mark.posix

APART = """
import json, subprocess, sys
import pytest
from gossamer import Client, ControlSocket, Node
from gossamer.sim import World

CHILD = "from gossamer import Node\\nwith Node(secret=SECRET, alone=False) as node: node.space().ready(); "
names = set()

@pytest.fixture
def node(tmp_path):
    with Node(data=tmp_path / "data", secret=SECRET, extensions=[ControlSocket]) as node:
        node.space().ready()
        yield node

@pytest.mark.parametrize("turn", range(2))
def test_each_test_has_a_new_mesh(turn, node, own_mesh):
    assert node.mesh_name not in {"default", *names}
    names.add(node.mesh_name)
    assert node.counter("n").value == 0
    node.counter("n").increment(100)

def test_children_clients_and_commands_reach_its_node(node, own_mesh, tmp_path):
    child = f"SECRET = {SECRET!r}\\n{CHILD}node.counter('n').increment(); node.space().confirm(disks=1)"
    subprocess.run([sys.executable, "-c", child], check=True)
    assert node.counter("n").value == 1
    with Client(node.addresses, secret=SECRET) as client:
        assert [member.id for member in client.members() if member.state == "alive"] == [node.id]
    (tmp_path / "secret").touch(0o600)
    (tmp_path / "secret").write_text(SECRET)
    command = ["get", "n", "--json", "--join", node.addresses[0], "--secret-file", tmp_path / "secret"]
    assert "1" in subprocess.check_output([sys.executable, "-m", "gossamer", *command], text=True)

def test_a_simulated_mesh_keeps_its_name(own_mesh):
    async def use():
        async with Node(secret="a secret") as node, Client(node.addresses, secret="a secret"):
            return node.mesh_name

    with World(1) as world:
        assert world.spawn(1)[0].node.mesh_name == "default"
        assert world.run_in(world.host("host"), use()) == "default"
"""

PLAIN = """
import os, subprocess, sys
from unittest import mock
import pytest
from gossamer import MembersMissing, Node

CHILD = "from gossamer import Node\\nwith Node(secret=SECRET, alone=False) as node: node.space().ready(60); "

def test_nodes_and_children_discover_each_other(tmp_path):
    with mock.patch.dict(os.environ, clear=True):
        first = Node("first", data=tmp_path / "1", secret=SECRET).__enter__()
    with Node("second", data=tmp_path / "2", secret=SECRET) as second:
        assert sorted(member.name for member in second.wait_for_members(2, timeout=60)) == ["first", "second"]
        first.stop()
        assert second.counter("n").value == 0
        child = f"SECRET = {SECRET!r}\\n{CHILD}node.counter('n').increment(100); node.space().confirm(disks=1)"
        subprocess.run([sys.executable, "-c", child], check=True)
        assert second.counter("n").value == 100

def test_a_miss_names_the_remedy():
    with Node(secret=SECRET) as node, pytest.raises(MembersMissing, match="pytest run .* give bootstrap="):
        node.wait_for_members(2, timeout=0)

def test_an_address_reaches_the_app():
    with Node(secret=SECRET, bootstrap=ADDRESSES) as node:
        node.space().ready(60, disks=1)
        assert node.counter("n").value == 1
"""


@pytest.fixture
def app(tmp_path):
    secret = uuid.uuid4().hex
    with Node("the-app", data=tmp_path / "app", secret=secret) as node:
        node.counter("n").increment()
        yield node, f"SECRET = {secret!r}\nADDRESSES = {node.addresses!r}\n"


def run_pytest(text, folder, *options):
    (folder / "test_theirs.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "gossamer.pytest_plugin", "test_theirs.py", *options]
    done = subprocess.run(command, cwd=folder, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_with_the_fixture_tests_meet_only_their_own_nodes(app, tmp_path):
    node, constants = app
    (manual,) = [text for _, text in blocks("docs/tutorials/quick-start.md") if text.startswith("# test_")]
    output = run_pytest(constants + APART + manual, tmp_path)
    assert "5 passed" in output
    assert node.counter("n").value == 1
    assert len(node.members()) == 1


@pytest.mark.parametrize("options", [["-p", "no:logging"], ["-p", "xdist", "-n", "1"]], ids=["plain", "xdist"])
def test_without_it_the_nodes_of_a_run_discover_only_each_other(options, app, tmp_path):
    node, constants = app
    assert "3 passed" in run_pytest(constants + PLAIN, tmp_path, *options)
    assert node.counter("n").value == 1


EARLY = """
import unittest
from contextlib import ExitStack
import pytest
from gossamer import Node

def start(data):
    node = ExitStack().enter_context(Node(data=data, secret=SECRET))
    node.space().ready()
    node.counter("n").increment(100)
    return node

@pytest.mark.usefixtures("own_mesh")
class TestCase(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = start("of-the-class")

    def test_it(self):
        assert self.node.counter("n").value == 100
"""


@pytest.mark.parametrize(
    ("more", "options"), [("", []), ("imported = start('of-the-module')", ["-o", "usefixtures=own_mesh"])]
)
def test_nodes_that_start_before_the_test_stay_apart_too(more, options, app, tmp_path):
    node, constants = app
    run_pytest(constants + EARLY + more, tmp_path, *options)
    assert node.counter("n").value == 1


def test_the_app_does_not_run_in_the_mesh_of_a_test_that_has_created_its_directory(request, tmp_path, monkeypatch):
    request.getfixturevalue("own_mesh")
    alone = {"data": tmp_path, "discovery": False, "listen": "127.0.0.1:0"}
    with Node(**alone) as node:
        name = node.mesh_name
    with Node(**alone) as node:
        assert node.mesh_name == name
    with monkeypatch.context() as patch:  # undone after the fixture, it would leave the variable to later tests
        patch.delenv(VARIABLE)
        with pytest.raises(DataOfAnotherMesh, match="made-by-a-test"), Node(**alone):
            pass


COPIES = """
from gossamer import Node

def test_copies(own_mesh):
    with Node(data="one", secret=SECRET) as one, Node(data="two", secret=SECRET) as two:
        one.counter("n").increment(100)
        one.wait_for_members(2, timeout=60)
        while two.counter("n").value < 100:
            two.space().ready()
        assert "the-app" not in [member.name for member in one.members() if member.state == "alive"]
"""


def test_existing_directories_meet_each_other_and_not_the_app(app, tmp_path):
    node, constants = app
    secret = constants.split("'")[1]
    for name in ("one", "two"):
        with Node(name, data=tmp_path / name, secret=secret, bootstrap=node.addresses) as former:
            former.space().ready()
    run_pytest(constants + COPIES, tmp_path)
    assert node.counter("n").value == 1


UNNAMED = """
import subprocess, sys
import pytest
from gossamer import Client, MeshUnreachable

def command(*arguments):
    return [sys.executable, "-m", "gossamer", *arguments]

def test_the_app_is_not_found():
    with pytest.raises(MeshUnreachable, match="this pytest run"), Client(timeout=0.1):
        pass
    assert subprocess.run(command("put", "n", "1")).returncode == 3

def test_its_directory_reaches_the_app():
    with Client(data=APP, timeout=60) as client:
        assert [member.name for member in client.members()] == ["app"]

def test_a_node_of_the_run_is_found():
    with subprocess.Popen(command(*UP, "own", "--data", "own"), stdout=subprocess.PIPE) as node:
        try:
            node.stdout.readline()
            with Client(timeout=60) as client:
                assert [member.name for member in client.members()] == ["own"]
        finally:
            node.kill()
"""


@pytest.mark.slow
def test_a_client_or_command_that_names_no_node_finds_only_those_of_its_run(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    up = ["up", "--listen", "127.0.0.1:0"]
    command = [sys.executable, "-m", "gossamer", *up, "app", "--data", tmp_path / "app"]
    with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE) as app:
        try:
            app.stdout.readline()
            assert "3 passed" in run_pytest(f"APP = {str(tmp_path / 'app')!r}\nUP = {up!r}\n{UNNAMED}", tmp_path)
        finally:
            app.terminate()
    assert not (tmp_path / "app/control.sock").exists()
