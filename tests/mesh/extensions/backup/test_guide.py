"""The commands of ``docs/operations/backup.md``, on real nodes."""

from __future__ import annotations

import inspect
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gossamer import Node
from tests.mesh.cli.nodes import Nodes, read_until, until
from tests.test_docs import ROOT, blocks

NAMES = ("office", "hall", "cellar", "attic", "porch")
ON_LOOPBACK = {"GOSSAMER_NO_DISCOVERY": "1", "GOSSAMER_LISTEN": "127.0.0.1:0"}
PAGE = (ROOT / "docs/operations/backup.md").read_text(encoding="utf-8")
ENCRYPTION = PAGE[PAGE.index("## Encrypt a backup") : PAGE.index("## After a restore")]
RECOVERY = PAGE[PAGE.index("### Recovering deleted data") : PAGE.index("## Encrypt a backup")]
*GUIDE, CHECK, ACCEPT_LOSS = re.findall(r"^gossamer (.*)", PAGE.replace(ENCRYPTION, "").replace(RECOVERY, ""), re.M)


def start_all(nodes: Nodes) -> list[subprocess.Popen[str]]:
    nodes.ready.clear()
    processes = [nodes.start(name, "--data", name, "--invite", f"{name}.invite") for name in NAMES]
    nodes.wait_for_all()
    return processes


@pytest.mark.slow
def test_a_mesh_is_backed_up_destroyed_and_restored_at_new_addresses(tmp_path: Path, monkeypatch) -> None:
    def run(command: str) -> Any:
        return nodes.json(*shlex.split(command, comments=True))

    def output(command: str) -> str:
        done = nodes.run(*command.split())
        assert done.returncode == 0, done.stderr
        return done.stdout

    monkeypatch.chdir(tmp_path)
    back_up_one, back_up_all, verify, _, restore, list_held, accept_all, restore_copy = GUIDE
    with Nodes(tmp_path) as nodes:
        output("admin create --key admin.key")
        for name in (*NAMES, "late"):
            role = "admin" if name == "office" else "writer"
            Path(f"{name}.invite").write_text(output(f"invite {name} --key admin.key --role {role}"))
        processes = start_all(nodes)
        ids = {name: nodes.ready[name]["id"] for name in NAMES}
        run("put price 10 --confirm all")
        run("voters found office hall cellar")
        run("kv put mode on")
        blobs = {}
        for size in range(300_000, 300_005):
            Path("blob").write_bytes(content := os.urandom(size))
            blobs[run("blob put blob --copies 1")["ref"]] = content
        finished = run("task submit repeat size=3")["id"]
        until(lambda: finished in json.dumps(run("history")))
        working = nodes.begin("work")
        asking = run("task submit confirm")["id"]
        nodes.show_when(asking, lambda task: task["question"])

        assert [member["name"] for member in run(back_up_one)["members"]] == ["office"]
        manifest = run(back_up_all)
        assert run(verify) == manifest
        assert {member["name"]: member["id"] for member in manifest["members"]} == ids
        lost_version = run("kv put mode lost")["version"]
        for process in processes:
            process.kill()
            process.wait()
        for name in NAMES:
            shutil.rmtree(name)
            run(restore.replace("office", name))
        nodes.end_step()
        start_all(nodes)

        for name in NAMES:
            assert (nodes.ready[name]["id"], run(f"get price --data {name}")) == (ids[name], 10)
            assert "backup.taken" in output(f"audit export --data {name}")
        assert [row["ref"] for row in run("blob list")] == [*reversed(blobs)]
        for ref, content in blobs.items():
            output(f"blob get {ref} -o blob")
            assert Path("blob").read_bytes() == content
        assert until(lambda: nodes.run("kv", "get", "mode").stdout).strip() == "on"
        assert run("kv put mode new")["version"] > lost_version
        assert finished in json.dumps(run("history"))
        nodes.start("late", "--data", "late", "--invite", "late.invite", program=None)
        nodes.wait_for_all()

        until(lambda: {task["id"] for task in run(list_held)} == {working, asking})
        assert nodes.effects == 1
        run(f"{accept_all} --yes")
        nodes.show_when(working, lambda task: task["state"] == "completed")
        nodes.show_when(asking, lambda task: task["question"])

        run("delete price --confirm all")
        run(restore_copy)
        nodes.start("office", "--data", "trial", program=None)
        assert run("get price --data trial") == 10
        assert run("status --data trial")["members"]["alive"] == 1


@pytest.mark.slow
def test_the_guide_word_for_word_with_default_directories(tmp_path: Path, monkeypatch) -> None:
    def run(command: str) -> str:
        done = nodes.run(*shlex.split(command, comments=True))
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    @contextmanager
    def running(command: str) -> Iterator[None]:
        process = nodes.spawn(*shlex.split(command, comments=True), **ON_LOOPBACK)
        read_until(process, "ready:")
        yield
        run("leave")
        process.wait()

    monkeypatch.chdir(tmp_path)
    *backups, start_restored, restore, list_held, accept_all, restore_copy = GUIDE
    with Nodes(tmp_path) as nodes:
        with running("up office"):
            run("put price 10")
            id = run("id")
            for command in backups:
                run(command)
        shutil.rmtree("state")  # a new machine
        with running(start_restored):
            assert (run("id"), run("get price")) == (id, "10")
            run(list_held)
            run(accept_all)
            run("put price 11")
        for command in (start_restored, "up office"):
            with running(command):
                assert (run("id"), run("get price")) == (id, "11")
        for command, folder in ((restore, "office"), (restore_copy, "trial")):
            run(command)
            with running(f"up office --data {folder}"):
                assert run("get price") == "10"
        run(CHECK)
        run(ACCEPT_LOSS)


@dataclass
class Order:
    cents: int


@pytest.mark.slow
def test_deleted_records_come_back_and_later_work_stays(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("shop.py").write_text(f"from dataclasses import dataclass\n{inspect.getsource(Order)}")
    with Node("office", data="office") as node:
        node.table("orders", Order).update({"deleted": Order(1), "changed": Order(2)})
    subprocess.run(in_shell("gossamer backup mesh.backup --data office"), check=True)
    with Node("office", data="office") as node:
        orders = node.table("orders", Order)
        del orders["deleted"]
        orders.update({"changed": Order(20), "new": Order(3)})
    for line in re.findall(r"^gossamer .*", RECOVERY, re.M):
        subprocess.run(in_shell(line), check=True)
    with Node("office", data="office") as node:
        assert node.table("orders", Order) == {"deleted": Order(1), "changed": Order(20), "new": Order(3)}


def in_shell(line: str) -> list[str]:
    """The arguments of a process that runs a line of a guide."""
    return ["sh", "-c", "exec " + re.sub("^gossamer", f"{shlex.quote(sys.executable)} -m gossamer.mesh.cli", line)]


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.skipif(shutil.which("age") is None, reason="it needs the program age")
def test_an_encrypted_backup_is_read_by_each_command_and_by_age(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    with Nodes(tmp_path) as nodes:
        original = nodes.start("office", "--data", "office", program=None)
        nodes.json("put", "price", "10")
        for line in re.findall(r"^(?:gossamer|age)\b.*", ENCRYPTION, re.M):
            subprocess.run(in_shell(line), env=nodes.home, check=True)
        (member,) = nodes.json("backup", "--verify", "plain.backup")["members"]
        original.kill()
        original.wait()
        nodes.start("office", "--data", "new", "--restore", "monday.age", "--identity", "backup.key", program=None)
        assert nodes.ready["office"]["id"] == member["id"]
        assert nodes.json("get", "price", "--data", "new") == 10
    assert Path("restored/node.key").read_bytes() == Path("office/node.key").read_bytes()


def test_the_program_of_the_guide(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    ((_, program),) = blocks("docs/operations/backup.md")
    exec(program.replace('data="shop"', 'data="shop", discovery=False'), {})
    assert capsys.readouterr().out == "shop\n" and Path("trial/state.db").exists()
