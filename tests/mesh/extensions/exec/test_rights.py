"""Who can run a command. The forbidden callers also send the streams themselves, without their own node's check."""

import asyncio
import subprocess
import sys
from contextlib import closing

import pytest

from gossamer import Client, Node, NodeConfig
from gossamer.mesh.cli.input.own_client import RemoteControl
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.exec.extension import ExecExtension
from gossamer.mesh.extensions.exec.session import NotRun, Session, open_session
from tests.lan.lan import SECRET, Loopback
from tests.mesh.extensions.exec.lab import LINGERING, Desk, require_end, started_pids
from tests.test_docs import environment

pytestmark = [pytest.mark.posix, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]

ALONE = {"discovery": False, "listen": "127.0.0.1:0"}


def gossamer(*words, **options):
    command = [sys.executable, "-m", "gossamer", *map(str, words)]
    return subprocess.run(command, env=environment(), capture_output=True, text=True, check=False, **options)


async def refusals(caller, machine_name, mark):
    """Return why the machine refuses each of the two streams."""
    await caller.wait_for_members(4, timeout=120)
    (machine,) = (member.id for member in caller.members() if member.name == machine_name)
    context = ExecExtension.of(caller).context
    with pytest.raises(NotRun) as opening:
        async with open_session(context, machine, ()):
            pass
    with pytest.raises(NotRun) as running:
        await Session(context, machine, b"id", 1).run([b"touch", bytes(mark)], (), [], None, None)
    assert not mark.exists()
    return str(opening.value), str(running.value)


async def test_a_machine_without_the_option_and_a_client_run_nothing(nodes, tmp_path):
    joining = {"secret": SECRET, "mesh": nodes.mesh}
    async with Node("caller", bootstrap=nodes.hosts[0].address, **joining, **ALONE) as caller:
        assert await refusals(caller, "h2", tmp_path / "ran") == ("it no longer allows commands",) * 2
    order = {"command": [b"touch", bytes(tmp_path / "ran")], "on": [], "send": [], "to": None, "umask": 0o022}
    client = RemoteControl(Client(nodes.hosts[0].address, **joining))
    with closing(client), pytest.raises(ControlError, match="possible only on the machine of a node"):
        await asyncio.to_thread(lambda: next(client.stream("exec", order=order, collect=[])))
    assert not (tmp_path / "ran").exists()


def test_a_mesh_without_a_secret_cannot_allow_it(tmp_path):
    done = gossamer("up", "--allow-exec", "--data", tmp_path, "--listen", "127.0.0.1:0", "--no-discovery", timeout=120)
    assert done.returncode
    assert "needs a secret or invitations" in done.stderr
    assert "Traceback" not in done.stderr
    with pytest.raises(ValueError, match="needs a secret"), Node(config=NodeConfig(allow_exec=True), **ALONE):
        pass


@pytest.mark.slow
def test_only_an_admin_runs_commands_and_only_until_it_is_revoked(tmp_path):
    key = tmp_path / "admin.key"
    with Loopback(3, tmp_path) as nodes:
        machine, admin, reader = nodes.hosts
        gossamer("admin", "create", "--key", key, "--mesh", nodes.mesh)

        def invite(name, role):
            return gossamer("invite", name, "--key", key, "--role", role).stdout.strip()

        for host, role in zip(nodes.hosts, ("writer", "admin", "reader"), strict=True):
            allows = () if host is admin else ("--allow-exec",)
            host.start("--invite", invite(host.name, role), *allows, has_secret=False)
        nodes.all_alive(10)
        desk = Desk(admin, tmp_path / "desk")
        left_out = "gossamer: h2 is left out, since it has only the role reader\n"
        assert desk.type("exec", "--", "echo", "ran") == (["h0: ran"], left_out)
        assert "only the role reader" in desk.type("exec", "--on", "h2", "--", "true", code=1)[1]
        for name in ("admin.key", "admin.key.spare"):
            desk.save("project/old", (tmp_path / name).read_bytes())
            for words in (["exec"], ["each", desk.save("a", ""), "--to", "out"]):
                assert "project/old has a key" in desk.type(*words, "--send", "project", "--", "true", code=1)[1]
        assert desk.type("exec", "--send", "project", "--send", "project/old", "--", "ls", "project")[0] == ["h0: old"]
        for host in (machine, reader):
            assert "may not run commands" in Desk(host, desk.folder).type("exec", "--", "true", code=1)[1]

        async def refusals_of(role):
            async with Node(role, invite=invite(role, role), bootstrap=machine.address, **ALONE) as caller:
                ExecExtension.of(caller).context.rights.guard.require = lambda *_: None
                return await refusals(caller, "h0", tmp_path / "ran")

        for role in ("writer", "reader"):
            assert all("may not run commands" in text for text in asyncio.run(refusals_of(role)))

        with desk.start("exec", "--", "sh", "-c", LINGERING, "sh", str(tmp_path / "pids")) as process:
            pids = started_pids(tmp_path / "pids", 2)
            assert machine.run("revoke", "h1", "--key", str(key)).returncode == 0
            require_end(pids)
            process.communicate()
        assert process.returncode == 1
        entries = machine.run("audit", "show", "--event", "command.started", "--json").stdout
        assert entries.count('"h1"') == 3
