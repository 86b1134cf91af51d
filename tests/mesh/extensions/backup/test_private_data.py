"""A shop and a laptop share a private namespace, and meet through a hub that is outside it."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from gossamer import Agent, BackupError, ControlSocket, Node, TaskContext
from gossamer.mesh.cli.input.key_files import write_key
from gossamer.mesh.extensions.backup.extension import BackupExtension
from gossamer.mesh.trust.admin_key import AdminKey
from tests.mesh.cli.fake_node import eventually
from tests.mesh.cli.nodes import Nodes
from tests.mesh.extensions.backup.test_files import contents, node_in

SECRET = "the-wage-of-ann"
LACKS_SHOP = r"shop \(\w+\) is offline, and has data that no member"


class Sites:
    def __init__(self, folder: Path, hub_role: str = "writer") -> None:
        self.folder = folder
        self.file = folder / "file"
        self._key, _ = AdminKey.create("default", os.urandom)
        write_key(folder / "admin.key", self._key)
        roles = {"hub": hub_role, "shop": "admin", "laptop": "admin", "office": "admin"}
        self.invites = {name: self.invite(name, role) for name, role in roles.items()}
        self.hub = node_in(folder / "hub", invite=self.invites["hub"])

    def invite(self, name: str, role: str) -> str:
        return self._key.invite(name, role, int(time.time() * 1000), os.urandom).text

    @asynccontextmanager
    async def running(self, name: str, **options) -> AsyncIterator[Node]:
        options |= {"invite": self.invites[name], "bootstrap": self.hub.addresses, "extensions": [ControlSocket]}
        async with node_in(self.folder / name, alone=False, **options) as node:
            await node.space().ready()
            yield node
        await eventually(lambda: not BackupExtension.of(self.hub).context.is_present(node.id))

    async def run(self, name: str, *words: str) -> str:
        """All that a successful command prints."""
        command = [sys.executable, "-m", "gossamer", *words, "--data", self.folder / name]
        home = Nodes(self.folder).home
        done = await asyncio.to_thread(subprocess.run, command, env=home, capture_output=True, encoding="utf-8")
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    sites = Sites(tmp_path)
    async with sites.hub:
        async with sites.running("shop"):
            await sites.run("shop", "namespace", "private", "hr", "--key", str(tmp_path / "admin.key"))
        yield sites


async def write(node: Node, kind: str = "space") -> None:
    hr = node.namespace("hr", private=True)
    if kind == "space":
        hr.space("salaries").map("wages")["ann"] = SECRET
    elif kind == "blob":
        await hr.blobs.put(SECRET.encode())
    else:
        agent = Agent("payroll", namespace="hr", private=True)

        @agent.task("pay")
        async def pay(ctx: TaskContext, text: str) -> str:
            return text

        node.add(agent)
        task = await node.submit("pay", {"text": SECRET}, namespace="hr")
        await task


@pytest.mark.parametrize("kind", ["space", "blob", "task"])
async def test_a_backup_succeeds_exactly_if_it_has_the_private_data(sites: Sites, kind: str) -> None:
    async with sites.running("shop") as shop:
        await write(shop, kind)
    await sites.hub.stop()
    on_hub = b"".join(filter(None, contents(sites.folder / "hub").values()))
    assert b"salaries" not in on_hub and SECRET.encode() not in on_hub
    await sites.hub.start()

    async with sites.running("laptop") as laptop:
        with pytest.raises(BackupError, match=LACKS_SHOP):
            await laptop.backup(sites.file, all=True)
        await laptop.backup(sites.file, all=True, skip="shop")
        assert SECRET.encode() not in sites.file.read_bytes()
        async with sites.running("shop") as shop:
            await asyncio.gather(shop.wait_for_members(3), laptop.wait_for_members(3))
        assert (await laptop.backup(sites.file, all=True)).left == ("shop",)
        assert SECRET.encode() in sites.file.read_bytes()

    # The laptop has left with a copy of all, and with nothing new.
    async with sites.running("shop") as shop:
        assert (await shop.backup(sites.file, all=True)).left == ("laptop",)


async def test_only_the_copies_of_members_in_the_backup_count(sites: Sites, monkeypatch, caplog) -> None:
    async with sites.running("office") as office, sites.running("laptop") as laptop:
        async with sites.running("shop") as shop:
            await shop.wait_for_members(4)
            await write(shop)
        await eventually(lambda: not BackupExtension.of(laptop).context.is_present(shop.id))
        assert (await laptop.backup(sites.file, all=True, skip="laptop")).left == ("shop",)
        with pytest.raises(BackupError, match=LACKS_SHOP):
            await laptop.backup(sites.file, all=True, skip=["laptop", office.name])

        monkeypatch.setattr("gossamer.mesh.extensions.backup.collect.LOOK_UP_REQUEST", "mesh/unknown")
        with pytest.raises(BackupError, match=LACKS_SHOP):
            await laptop.backup(sites.file, all=True, skip="laptop")
        assert "cannot tell which data office has" in caplog.text


@pytest.mark.parametrize(("name", "value"), [("POSITIONS_NOTE", "mesh/lost"), ("POSITIONS_MAX", 0)])
async def test_a_member_whose_positions_do_not_arrive_is_missing(sites: Sites, monkeypatch, name, value) -> None:
    async with sites.running("shop") as shop:
        await write(shop)
        monkeypatch.setattr(f"gossamer.mesh.extensions.backup.departures.{name}", value)
    async with sites.running("laptop") as laptop:
        with pytest.raises(BackupError, match=r"shop .* is offline"):
            await laptop.backup(sites.file, all=True)


@pytest.mark.slow
async def test_a_new_machine_names_the_offline_members_until_it_has_their_data(sites: Sites, caplog) -> None:
    commands = [("export", "--space", "hr/salaries"), ("sql", "SELECT 1", "--space", "hr/salaries"), ("doctor",)]
    warning = "are offline: shop"
    async with sites.running("shop") as shop:
        await write(shop)
    async with sites.running("laptop") as laptop:
        hr = laptop.namespace("hr", private=True)
        for _ in range(2):
            await hr.space("salaries").ready()
        for command in commands:
            assert warning in await sites.run("laptop", *command)
        async with sites.running("shop"):
            await eventually(lambda: "ann" in hr.space("salaries").map("wages"))
            await hr.space("new").ready()
        for command in commands:
            assert warning not in await sites.run("laptop", *command)
        laptop.retire(shop.id.short)
        await hr.space("newer").ready()
    assert caplog.text.count(warning) == 1
