"""The core runs without its extensions. Each test uses a copy of the source from which their folders are deleted."""

import contextlib
import shutil
import subprocess
import sys

import pytest

from gossamer.mesh.base.extensions import INSTALLED, PACKAGES
from tests.test_docs import ROOT, Reader, environment, readme_without_dask

pytestmark = pytest.mark.posix

CALLS = """
import asyncio
import gossamer
from gossamer import Client, MissingExtra, Node

async def main():
    options = {"secret": "a secret for tests", "listen": "127.0.0.1:0", "discovery": False}
    async with Node("ann", **options) as node, Client(node.addresses, secret=options["secret"]) as client:
        assert [member.name for member in client.members()] == ["ann"]
        calls = [
            lambda: node.submit("report"), lambda: node.call("f"), lambda: node.blobs, lambda: node.lock("l"),
            lambda: node.kv("k"), lambda: node.voters, lambda: node.metrics(), lambda: node.namespace(),
            lambda: node.history(), lambda: node.backup("file"), lambda: node.remote("a"),
            lambda: node.bridge("redis://h?stream=s", "task:t"), lambda: node.import_a2a("http://h"),
            lambda: node.import_mcp("http://h"), lambda: Node(bootstrap="dns://name"), lambda: Node(archive=True),
            lambda: Node(consensus="etcd://h"), lambda: client.submit("report"), lambda: client.call("f"),
            lambda: client.blobs, lambda: client.lock("l"), lambda: gossamer.Agent, lambda: gossamer.BlobRef,
            lambda: __import__("gossamer.a2a"), lambda: __import__("gossamer.mcp"), lambda: __import__("gossamer.yjs"),
            lambda: __import__("gossamer.dask"),
        ]
        for call in calls:
            try:
                await call()
            except MissingExtra as missing:
                print(missing)

asyncio.run(main())
"""
OBSERVED = """
import asyncio, msgspec
import gossamer.mesh.extensions.observe.web.server
from gossamer import Node
from gossamer.mesh.control.server.dispatch import decode
from gossamer.mesh.core.extension import Extension

async def main():
    async with Node("ann", secret="a secret for tests", listen="127.0.0.1:0", discovery=False) as node:
        for name in ("readiness", "findings", "topology", "spaces", "traces", "metrics-history", "metrics"):
            await decode(msgspec.msgpack.encode({"do": name}), Extension.control_of(node)).answer(node)
            print(name)

asyncio.run(main())
"""
NAMES_THAT_ARE_LEFT = """
import pickle, pydoc
import gossamer.sim
from gossamer import *
from gossamer.blocking import BlockingSpace
from gossamer.sim import *

assert pickle.loads(pickle.dumps(NodeConfig())) == NodeConfig()
assert all(pydoc.render_doc(module) for module in (gossamer, gossamer.sim))
print(*globals())
"""
REVOCATION = """
$ gossamer admin create --key admin.key
$ gossamer invite office --key admin.key --role admin > office.invite
$ gossamer up --invite office.invite --data office --listen 127.0.0.1:0 --no-discovery  # keeps running
ready: …
$ gossamer revoke office --force --key admin.key --data office
revoked office
$ gossamer leave --data office
"""
ALL_THAT_IS_LEFT = """
import gossamer
from gossamer import Node
from gossamer.mesh.base.extensions import INSTALLED
from gossamer.mesh.cli.__main__ import run
from gossamer.sim.scenario import shipped

with Node(listen="127.0.0.1:0", discovery=False) as node:
    node.explain()
    if "agents" in INSTALLED:
        agent = gossamer.Agent("echo")
        agent.capability("echo")(lambda text: text)
        node.add(agent)
        assert node.call("echo", "hello") == "hello"
assert run(["up", "--help"]) == 0 and "split" in shipped()
print(*INSTALLED)
"""


def source_without(names, folder):
    """A copy of the packages. Bytecode comes along, except into the deleted folders."""
    for package in ("crdt", "gossamer", "mesh", "sim", "transport"):
        shutil.copytree(ROOT / package, folder / package, symlinks=True)
    for name in names:
        shutil.rmtree(folder.joinpath(*PACKAGES[name].split(".")[1:]))
    return folder


@pytest.fixture(scope="module")
def core(tmp_path_factory):
    return source_without(PACKAGES, tmp_path_factory.mktemp("core"))


def output_of(program, source):
    variables = {**environment(), "PYTHONPATH": str(source)}
    return subprocess.check_output([sys.executable, "-c", program], cwd=source, env=variables, text=True)


def test_the_three_uses_of_the_readme_run(core, tmp_path):
    _, *uses = readme_without_dask()
    uses = [(kind, text) for kind, text in uses if "press.py" not in text]  # agents are an extension
    with contextlib.ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.variables["PYTHONPATH"] = str(core)
        reader.follow(uses)
        assert not reader.succeeds("gossamer task --help"), "the commands have to come from the copy"
    assert "visits.py" in (tmp_path / "visits.html").read_text(encoding="utf-8")


def test_each_call_of_an_extension_names_the_one_that_is_missing(core):
    errors = output_of(CALLS, core).splitlines()
    assert len(errors) == CALLS.count("lambda")
    assert errors[0].startswith("node.submit() needs the extension 'tasks'")


def test_the_lists_of_public_names_have_those_of_the_core(core):
    names = output_of(NAMES_THAT_ARE_LEFT, core).split()
    assert {"Node", "Space", "World"} <= {*names}
    assert not {"Agent", "TaskFailed", "survives"} & {*names}


@pytest.mark.slow
def test_a_node_can_be_observed_without_the_other_extensions(tmp_path):
    source = source_without({*PACKAGES} - {"http", "observe"}, tmp_path)
    assert output_of(OBSERVED, source).split()[-1] == "metrics"


def test_a_member_is_invited_and_revoked(core, tmp_path):
    with contextlib.ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.variables["PYTHONPATH"] = str(core)
        reader.follow([("console", REVOCATION)])


@pytest.mark.slow
@pytest.mark.parametrize("name", PACKAGES)
def test_one_extension_takes_only_those_along_that_need_it(name, tmp_path):
    absent = {name}
    for other, manifest in INSTALLED.items():
        if absent.intersection(manifest.needs):
            absent.add(other)
    left = output_of(ALL_THAT_IS_LEFT, source_without([name], tmp_path)).splitlines()[-1]
    assert left.split() == [other for other in PACKAGES if other not in absent]
