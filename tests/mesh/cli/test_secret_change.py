"""A member that has taken its secret from a node of its machine stops when that node gets another one."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

import pytest

from gossamer import Closed, Node
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.control.machine import secret_watch
from gossamer.mesh.control.machine.data_directories import data_directory
from gossamer.mesh.control.machine.machine_node import record_machine_node
from gossamer.mesh.control.machine.paired_mesh import paired_mesh
from gossamer.mesh.control.machine.remembered import PAIRED_SECRET, remember, remember_pairing
from gossamer.transport.mesh_keys import admission
from tests.lan.lan import NEVER_S, free_ports
from tests.mesh.cli.test_pair import member
from tests.mesh.cli.test_service_install import WORKER
from tests.mesh.extensions.folders.machines import Machine

OLD = "the secret before the theft"
NEW = "the secret after the theft"
CALLER = """
from gossamer.dask import MeshCluster
import time
with MeshCluster() as cluster, cluster.get_client() as client:
    running = client.submit(time.sleep, 3600)
    print("the item is submitted", flush=True)
    running.result()
"""


async def start_once(data: Path, secret: str | None, mesh: str = "lab", **arguments: bool) -> None:
    async with member(secret, mesh=mesh, data=data, merge=True, **arguments):
        pass


async def pair(name: str, secret: str, mesh: str = "lab") -> None:
    data = data_directory(mesh, name)
    await start_once(data, secret, mesh)
    remember_pairing(data, mesh, name, secret)
    record_machine_node(data)


@pytest.fixture
async def attic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of the machine's node, which is stopped."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(secret_watch, "CHECK_S", 0.01)
    await pair("attic", OLD)
    return data_directory("lab", "attic")


@pytest.mark.parametrize("change", ["program", "pairing", "file", "other node", "other mesh", "open", "deleted"])
async def test_a_paired_program_stops_however_the_secret_changes(attic: Path, change: str, caplog) -> None:
    async with Node(paired=True, listen="127.0.0.1:0", discovery=False) as node:
        match change:
            case "program":
                await start_once(attic, NEW)
            case "pairing":
                await pair("attic", NEW)
            case "file":
                (attic / PAIRED_SECRET).write_text(NEW)
            case "other node":
                await pair("spare", NEW)
            case "other mesh":
                await pair("attic", NEW, mesh="club")
            case "open":
                await start_once(attic, None, open=True)
            case "deleted":
                shutil.rmtree(attic)
        assert await wait_until(lambda: "not running" in repr(node), 0.01, NEVER_S)
        with pytest.raises(Closed, match="no longer has the secret"):
            node.register("marks")
    assert "no longer has the secret" in caplog.text


async def test_other_events_are_no_change_of_the_secret(attic: Path, tmp_path: Path) -> None:
    def has_changed() -> bool:
        return source.has_changed(admission("lab", secret=OLD, open=False))

    source = paired_mesh().secret_source
    await start_once(attic, OLD)
    assert not has_changed()
    await start_once(attic, None)
    assert not has_changed()
    for saved in (b"", f"{OLD}\r\n".encode("utf-16")):
        source.secret_file.write_bytes(saved)
        assert not has_changed()
    remember(attic, secret_file=str(source.secret_file.rename(tmp_path / "moved.secret")))
    assert not has_changed()

    spare = data_directory("lab", "spare")
    await start_once(spare, None)
    remember_pairing(spare, "lab", "spare", OLD)
    record_machine_node(spare)
    assert not has_changed()
    await start_once(spare, OLD)
    await asyncio.to_thread(shutil.rmtree, attic)
    assert not has_changed()


async def test_a_member_does_not_start_from_a_file_with_the_old_secret(attic: Path) -> None:
    await start_once(attic, NEW)
    with pytest.raises(ValueError, match="does not hold the secret that this machine's node has"):
        Node(paired=True)


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[Machine]:
    with ExitStack() as cleanup:
        machine = Machine(tmp_path / "desk", cleanup)
        machine.start()
        yield machine


def change_secret(desk: Machine) -> None:
    desk.run("leave --data desk")
    (desk.home / "new.secret").write_text(NEW)
    desk.admission = "--secret-file new.secret --merge"
    desk.start()


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.parametrize(
    "command",
    [
        "up --paired",
        "run code/worker.py --paired --reload",
        "run crew.toml --paired",
        "run worker.py --folder code",
        pytest.param(
            "bridge redis://127.0.0.1:{unused_port}?stream=s topic:b",
            marks=pytest.mark.skipif(not find_spec("redis"), reason="needs gossamer[redis]"),
        ),
        pytest.param(
            "gateway --mcp 127.0.0.1:0", marks=pytest.mark.skipif(not find_spec("mcp"), reason="needs gossamer[mcp]")
        ),
    ],
)
def test_a_command_ends_with_the_old_secret_and_is_not_restarted(desk: Machine, command: str) -> None:
    (desk.home / "code").mkdir()
    (desk.home / "code/worker.py").write_text(WORKER)
    (desk.home / "crew.toml").write_text('[agents.lab]\nfile = "code/worker.py"\ncount = 2')
    desk.run("folder push code code")
    command = command.format(unused_port=free_ports(1)[0])
    process = desk.spawn(command, "running worker.py" if "--folder" in command else "ready: ")
    change_secret(desk)
    assert process.wait(NEVER_S) == 4
    if "gateway" not in command:  # its directory needs --merge
        desk.spawn(command, "ready: ")


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.skipif(find_spec("distributed") is None, reason="needs gossamer[dask]")
def test_a_dask_caller_closes_its_cluster_although_a_machine_keeps_the_old_secret(desk: Machine) -> None:
    desk.spawn(
        f"run gossamer.dask stolen {desk.admission} --no-discovery --listen 127.0.0.1:0 --join {desk.address}",
        "ready: ",
    )
    desk.change_commands(CALLER)
    caller = desk.spawn("", "the item is submitted")
    (desk.home / "mesh.secret").write_text(NEW)
    assert caller.wait(3 * NEVER_S) == 1
    assert "no longer has the secret" in desk.log
