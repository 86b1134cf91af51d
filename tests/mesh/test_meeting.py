"""Which real nodes meet by default: those whose mesh has a name, and without a secret only those of one user."""

import json
import os
import shutil
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from gossamer import MembersMissing, Node
from gossamer.transport.system import socket_users
from gossamer.transport.system.socket_users import other_user
from gossamer.transport.system.user_ids import UNKNOWN_USER

NOBODY = 65534
needs_root = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux")


def searches(node):
    return any(row.get("source") == "scout" for row in node.explain())


@pytest.mark.parametrize(
    ("options", "is_named"),
    [({}, False), ({"mesh": "default"}, True), ({"secret": "a secret"}, True), ({"open": True}, True)],
)
def test_a_node_searches_only_if_something_names_its_mesh(options, is_named, tmp_path):
    with Node(data=tmp_path, listen="127.0.0.1:0", **options) as node:
        assert searches(node) == is_named


def test_a_directory_remembers_the_name_of_its_mesh(tmp_path):
    with Node(data=tmp_path, mesh="diary"):
        pass
    with Node(data=tmp_path) as node:
        assert searches(node)


def test_waiting_for_members_of_an_unnamed_mesh_names_the_remedy():
    with Node() as node, pytest.raises(MembersMissing, match=r"nothing names its mesh: .* or mesh=…"):
        node.wait_for_members(2, timeout=0)


def test_unnamed_nodes_meet_by_address_and_still_do_not_search(tmp_path):
    with Node(data=tmp_path / "a") as one, Node(data=tmp_path / "b", bootstrap=one.addresses):
        one.wait_for_members(2, timeout=60)
    with Node(data=tmp_path / "a") as one:
        assert not searches(one)


def test_directories_that_have_met_by_discovery_keep_each_other_and_take_no_stranger(tmp_path):
    def start(name, **options):
        return Node(name, data=tmp_path / name, listen="127.0.0.1:0", **options)

    # With the name, nodes search as all did in 0.8.
    for first, second in ("ab", "cd"):
        with start(first, mesh="default") as one, start(second, mesh="default") as other:
            for node in (one, other):
                node.wait_for_members(2, timeout=60)
    with ExitStack() as running:
        nodes = {name: running.enter_context(start(name)) for name in "dcbae"}
        for name, pair in zip("abcd", ("ab", "ab", "cd", "cd"), strict=True):
            assert sorted(member.name for member in nodes[name].wait_for_members(2, timeout=60)) == [*pair]
        assert not searches(nodes["e"])


@pytest.mark.parametrize(
    ("options", "is_named"), [([], True), (["--data", "own"], False), (["--data", "own", "--mesh", "default"], True)]
)
@pytest.mark.posix
def test_a_command_with_a_directory_of_its_own_searches_only_for_a_named_mesh(options, is_named, tmp_path):
    def command(*words):
        return [sys.executable, "-m", "gossamer", *words, "--json"]

    place = {"cwd": tmp_path, "env": {**os.environ, "XDG_STATE_HOME": str(tmp_path)}, "stdout": subprocess.PIPE}
    with subprocess.Popen(command("up", *options), **place) as node:
        try:
            assert json.loads(node.stdout.readline())["event"] == "ready"
            report = subprocess.run(command("doctor"), check=False, **place).stdout
        finally:
            node.terminate()
    assert (b"nothing names its mesh" not in report) == is_named


# -- other users -------------------------------------------------------------------------------------------------------

# It changes its user only for its sockets, since that user may be unable to read this Python's modules.
AS_NOBODY = f"""
import ctypes, socket
from gossamer import Client, MeshError, Node

create, accept = socket.socket.__init__, socket.socket.accept

def as_nobody(function):
    def call(*args, **kwargs):
        before = ctypes.CDLL(None).setfsuid({NOBODY})
        try:
            return function(*args, **kwargs)
        finally:
            ctypes.CDLL(None).setfsuid(before)
    return call

socket.socket.__init__, socket.socket.accept = as_nobody(create), as_nobody(accept)
"""


def start_as_nobody(program):
    command = [sys.executable, "-c", AS_NOBODY + program]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


@needs_root
@pytest.mark.parametrize(
    ("options", "outcome"), [({}, "only its own user"), ({"mesh": "m"}, "only its own user"), ({"open": True}, "in")]
)
def test_a_client_of_another_user_needs_an_open_node(options, outcome):
    with Node(listen="127.0.0.1:0", discovery=False, **options) as node:
        program = f"""
try:
    with Client({node.addresses!r}, mesh={str(node.mesh_name)!r}, timeout=60):
        print("in")
except MeshError as error:
    print("only its own user" if "only its own user" in str(error) else error)
"""
        with start_as_nobody(program) as client, ExitStack() as running:
            running.callback(client.kill)
            assert client.communicate(timeout=120)[0].strip() == outcome


@needs_root
@pytest.mark.parametrize("dials", ["this node", "the other"])
def test_a_node_of_another_user_is_refused_even_if_it_is_open(dials):
    program = """
with Node(open=True, listen="127.0.0.1:0", discovery=False, bootstrap=input().split()) as node:
    print(*node.addresses, flush=True)
    while input():
        print(node.explain(), flush=True)
"""
    with ExitStack() as running:
        other = running.enter_context(start_as_nobody(program))
        running.callback(other.kill)
        if dials == "the other":
            node = running.enter_context(Node(listen="127.0.0.1:0"))
            print(*node.addresses, file=other.stdin, flush=True)
            other.stdout.readline()
        else:
            print(file=other.stdin, flush=True)
            node = running.enter_context(Node(bootstrap=other.stdout.readline().split()))

        def explanations():
            print("explain", file=other.stdin, flush=True)
            return other.stdout.readline() + str(node.explain())

        deadline = time.monotonic() + 120
        while "other-user" not in explanations() and len(node.members()) == 1:
            assert time.monotonic() < deadline, "the nodes have neither met nor refused each other"
            time.sleep(0.05)
        assert len(node.members()) == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the owners of sockets")
@pytest.mark.parametrize(("listens", "dials"), [("127.0.0.1",) * 2, ("::1",) * 2, ("127.0.0.1", "::ffff:127.0.0.1")])
def test_the_owner_of_a_connection_is_known_until_it_closes(listens, dials):
    try:
        server = socket.create_server((listens, 0), family=socket.AF_INET6 if ":" in listens else socket.AF_INET)
        dialed = socket.create_connection((dials, server.getsockname()[1]))
    except OSError:
        pytest.skip("this machine has no IPv6")
    with server, dialed, server.accept()[0] as accepted:
        ends = accepted.getsockname(), accepted.getpeername()
        assert other_user(*ends) is None
        assert other_user(dialed.getsockname(), dialed.getpeername()) is None
        dialed.close()
        assert other_user(*ends) == UNKNOWN_USER


@pytest.mark.skipif(not shutil.which("lsof"), reason="needs lsof")
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_on_macos_a_connection_is_admitted_only_if_this_user_has_its_other_end(host, monkeypatch):
    monkeypatch.setattr(socket_users, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(socket_users, "LSOF", shutil.which("lsof"))
    try:
        server = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError:
        pytest.skip("this machine has no IPv6")
    with server, socket.create_connection(server.getsockname()[:2]) as dialed, server.accept()[0] as accepted:
        ends = accepted.getsockname(), accepted.getpeername()
        assert other_user(*ends) is None
        with monkeypatch.context() as patch:
            patch.setattr(socket_users, "os", SimpleNamespace(geteuid=lambda: NOBODY))
            assert other_user(*ends) == UNKNOWN_USER
        with monkeypatch.context() as patch:
            patch.setattr(socket_users, "LSOF", "/missing/lsof")
            assert other_user(*ends) == UNKNOWN_USER
        dialed.close()  # this user still has the accepted end, which must not count
        assert other_user(*ends) == UNKNOWN_USER
