"""A relative path keeps leading to the same files, whatever happens to the program's working directory."""

import asyncio
import os
import random
import sqlite3
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from gossamer import Agent, Client, ControlSocket, Node
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.http.tls import Tls
from tests.mesh.integrations.gateway.certificates import Authority

pytestmark = pytest.mark.posix

ALONE = {"discovery": False, "listen": "127.0.0.1:0"}


@dataclass
class Sale:
    cents: int


class Folders:
    """The program starts in ``home``. Each other folder has an empty "data", in which nothing may appear."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self.home = root / "app"
        self.decoys = []
        self.home.mkdir()
        monkeypatch.chdir(self.home)

    def decoy(self, folder):
        (folder / "data").mkdir(parents=True)
        self.decoys.append(folder)
        return folder

    def change(self):
        os.chdir(self.decoy(self.root / f"other{len(self.decoys)}"))

    def swap(self):
        """Rename the app's folder while the program is in it, and put a new one in its place."""
        os.chdir(self.home)
        former = self.home
        self.home = former.rename(self.root / f"old{len(self.decoys)}")
        self.decoy(former)

    def strays(self):
        return [path for decoy in self.decoys for path in decoy.rglob("*") if path != decoy / "data"]


@pytest.fixture
def folders(tmp_path, monkeypatch):
    return Folders(tmp_path, monkeypatch)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))])
def test_a_node_stays_in_its_data_directory(seed, folders):
    rng = random.Random(seed)
    expected = {}
    blobs = {}
    with Node(data="data", **ALONE) as node:
        for step in range(6):
            rng.choice([folders.change, folders.change, folders.swap] if step else [folders.change])()
            expected[str(step)] = node.table("sales", Sale)[str(step)] = Sale(step)
            node.space().flush()
            content = rng.randbytes(100_000)
            blobs[node.blobs.put(content)] = content
        node.backup(folders.root / "backup")
    assert folders.strays() == []
    with Node(data=folders.home / "data", **ALONE) as node:
        assert dict(node.table("sales", Sale)) == expected
        assert {ref: node.blobs.get(ref) for ref in blobs} == blobs


@pytest.mark.parametrize("archive", [None, "sqlite:///data/history.db"])
async def test_the_archive_stays_where_the_node_has_started(archive, folders):
    agent = Agent("worker")

    @agent.task("work")
    async def work() -> int:
        return 1

    async with Node(data="data", archive=archive, **ALONE) as node:
        node.add(agent)
        folders.change()
        task = await node.submit("work")
        await task.result()
        while not await node.history(task.id):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert folders.strays() == []
    if archive is not None:
        with closing(sqlite3.connect(folders.home / "data" / "history.db")) as database:
            assert database.execute("SELECT count(*) FROM gossamer_tasks").fetchone() == (1,)


async def test_a_client_finds_its_restarted_node_again(folders):
    options = {"data": folders.home / "data", "extensions": [ControlSocket], **ALONE}
    client = Client(data="data", timeout=30)
    sales = client.table("sales", Sale)
    async with AsyncExitStack() as connected:
        async with Node(**options):
            await connected.enter_async_context(client)
            await sales.put("1", Sale(1))
            folders.change()
        async with Node(**options):
            assert await sales.get("1") == Sale(1)


def test_the_files_of_a_url_stay_the_same_for_later_connections(folders):
    url = Url.parse("postgresql://db/shop?sslrootcert=ca.pem")
    assert url.file("sslrootcert") == Path.cwd() / "ca.pem"
    folders.change()
    assert url.file("sslrootcert") == folders.home / "ca.pem"


def test_a_renewed_certificate_is_found(folders):
    authority = Authority(folders.home)
    file = authority.sign("server")
    tls = Tls(file.name)
    folders.change()
    renewed = authority.sign("renewed").replace(file).read_bytes()
    tls.context()
    assert tls.latest().chain == renewed
