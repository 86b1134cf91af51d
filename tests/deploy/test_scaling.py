"""The chart's pods are scaled and replaced under load. No task is lost, no step runs twice, and no call fails."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from itertools import count
from pathlib import Path

import pytest

from gossamer import Client
from gossamer.mesh.trust.admin_key import AdminKey
from tests.deploy.chart import render
from tests.deploy.pods import Pods
from tests.services import Dnsmasq, free_port

pytestmark = pytest.mark.services

LONG_S = 120.0


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    objects = render(
        program="tests.deploy.worker",
        clusterDomain="test",
        ports={"mesh": free_port(), "web": free_port()},
        env=[{"name": "LEDGER", "value": "/shared/ledger"}],
        volumes=[{"name": "shared", "hostPath": {"path": str(tmp_path)}}],
        volumeMounts=[{"name": "shared", "mountPath": "/shared"}],
    )
    with Dnsmasq(system=True) as dns, closing(Pods(objects, dns, tmp_path)) as pods:
        yield pods
        assert "Traceback" not in pods.logs()


def client_of(pods: Pods, ordinal: int) -> Client:
    return Client(join=pods.address(ordinal), secret_file=pods.secrets / "secret", timeout=LONG_S)


async def wait_for_members(pods: Pods) -> None:
    """Until each pod lists exactly the running ones as alive, with their agents."""
    async with asyncio.timeout(LONG_S):
        for ordinal in pods.running:
            async with client_of(pods, ordinal) as client:
                while not (  # noqa: ASYNC110
                    sum(each.state == "alive" for each in client.members())
                    == sum(each.state == "active" for each in client.agents())
                    == len(pods.running)
                ):
                    await asyncio.sleep(0.1)


class Load:
    """Calls and tasks. While ``wait_for_tasks`` waits, every other task stays open until ``check``. So a slow machine
    has no more open tasks to hand over than a fast one."""

    def __init__(self, pods: Pods, ledger: Path) -> None:
        self.calls, self.tasks = 0, dict[int, str]()
        self._pods, self._ledger, self._numbers = pods, ledger, count()
        self._held, self._wanted = set[int](), 0
        self._progress, self._is_over = asyncio.Event(), False

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """An error of any call or task fails the block."""
        self._is_over = False
        async with AsyncExitStack() as self._clients, asyncio.TaskGroup() as self._group:
            yield
            self._is_over = True

    async def add_client(self, ordinal: int) -> None:
        client = await self._clients.enter_async_context(client_of(self._pods, ordinal))
        for work in [self._call] * 4 + [self._submit] * 2:
            self._group.create_task(work(client))

    async def wait_for_tasks(self, more: int) -> None:
        self._wanted = len(self.tasks) + more
        while len(self.tasks) < self._wanted:
            self._progress.clear()
            await self._progress.wait()

    async def check(self) -> None:
        """Let the open tasks finish. Each has its result, and has booked once."""

        async def finish(number: int) -> None:
            async with turns:
                task = client.task(self.tasks[number])
                if number in self._held:
                    while not task.questions:
                        await task.refresh()
                    await task.answer(True)
                assert await task == number

        turns = asyncio.Semaphore(32)
        async with client_of(self._pods, 0) as client, asyncio.timeout(LONG_S):
            await asyncio.gather(*map(finish, self.tasks))
        assert sorted(map(int, self._ledger.read_text().split())) == sorted(self.tasks)
        print(f"{len(self.tasks)} tasks and {self.calls} calls")

    async def _call(self, client: Client) -> None:
        while not self._is_over:
            assert await client.call("echo", {"number": 7}, timeout=LONG_S) == 7
            self.calls += 1

    async def _submit(self, client: Client) -> None:
        while not self._is_over:
            number = next(self._numbers)
            if is_held := number % 2 == 1 and len(self.tasks) < self._wanted:
                self._held.add(number)
            task = await client.submit("pay", {"number": number, "is_held": is_held})
            self.tasks[number] = task.id
            self._progress.set()
            if not is_held:
                await task.result(timeout=LONG_S)


@pytest.fixture
async def load(pods: Pods, tmp_path: Path) -> Load:
    await asyncio.gather(*map(pods.start, range(3)))
    await wait_for_members(pods)
    return Load(pods, tmp_path / "ledger")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("most", "how"),
    [(5, "at once"), *(pytest.param(10, each, marks=pytest.mark.soak) for each in ("in turn", "at once"))],
)
async def test_from_three_pods_to_more_and_back(pods: Pods, load: Load, most: int, how: str) -> None:
    """A StatefulSet stops its pods in turn, and Compose at once. One client uses a pod that is scaled away."""
    async with load.running():
        await load.add_client(0)
        await load.wait_for_tasks(20)
        await asyncio.gather(*map(pods.start, range(3, most)))
        await wait_for_members(pods)
        await load.add_client(most - 1)
        await load.wait_for_tasks(2 * most**2)
        stops = [pods.stop(each) for each in reversed(range(3, most))]
        for each in stops if how == "in turn" else [asyncio.gather(*stops)]:
            await each
        for each in range(3, most):
            pods.delete_volume(each)
        await load.wait_for_tasks(20)
    await wait_for_members(pods)
    await load.check()


async def test_all_pods_are_replaced(pods: Pods, load: Load) -> None:
    """Each has another address afterwards. In the end, none of the first volumes is left."""
    await pods.exec(0, "gossamer", "put", "greeting", "hello")
    async with client_of(pods, 0) as client:
        blob = await client.blobs.put(b"tea" * 1000)
    async with load.running():
        await load.add_client(0)
        for ordinal in reversed(range(3)):
            await load.wait_for_tasks(10)
            await pods.stop(ordinal)
            pods.delete_volume(ordinal)
            await pods.start(ordinal)

    await asyncio.gather(*(pods.stop(each, signal.SIGKILL) for each in range(3)))
    await asyncio.gather(*map(pods.start, range(3)))
    await wait_for_members(pods)

    await load.check()
    assert json.loads(await pods.exec(2, "gossamer", "dump", "--json"))["value"] == {"greeting": "hello"}
    async with client_of(pods, 1) as client:
        assert await client.blobs.get(blob) == b"tea" * 1000


async def test_a_pod_is_lost_with_its_volume(pods: Pods, load: Load) -> None:
    async with load.running():
        await load.add_client(0)
        await load.wait_for_tasks(20)
    await pods.stop(0, signal.SIGKILL)
    pods.delete_volume(0)
    await pods.start(0)
    await load.check()

    members = json.loads(await pods.exec(1, "gossamer", "members", "--json"))
    (lost,) = (each for each in members if each["state"] != "alive")
    await pods.exec(1, "gossamer", "retire", lost["id"])

    token = (pods.secrets / "web-tokens").read_text()
    metrics = await pods.get(1, "web", "/metrics", Authorization=f"Bearer {token}")
    for each in render(autoscaling={"enabled": True})["HorizontalPodAutoscaler"]["spec"]["metrics"]:
        assert f"# TYPE {each['pods']['metric']['name']} gauge" in metrics


async def test_pods_run_a_crew_with_one_invitation_and_their_settings(tmp_path: Path) -> None:
    objects = render(
        program="tests/deploy/crew.toml",
        waitForAgents=True,
        invitationSecret="invited",
        config={"log_level": "info", "events_max": 20_000_000, "state": {"blob_bytes_max": "8Gi"}},
        clusterDomain="test",
        ports={"mesh": free_port(), "web": free_port()},
    )
    key, _ = AdminKey.create("home", os.urandom)
    line = key.invite("shop", "writer", time.time_ns() // 10**6, os.urandom, replicas=4).text
    names = [f"shop-gossamer-{pod}-worker-{process}" for pod in (0, 1) for process in (1, 2)]

    async def wait_for_all() -> None:
        async with asyncio.timeout(LONG_S):
            while True:
                rows = json.loads(await pods.exec(0, "gossamer", "members", "--json"))
                if sorted(row["name"] for row in rows if row["state"] == "alive") == names:
                    return
                await asyncio.sleep(0.5)

    with Dnsmasq(system=True) as dns, closing(Pods(objects, dns, tmp_path)) as pods:
        (pods.secrets / "invite").write_text(line, encoding="utf-8")
        try:
            await pods.start(0)
            await pods.start(1)
            await wait_for_all()
            await pods.stop(1)
            pods.delete_volume(1)
            await pods.start(1)
            await wait_for_all()
        finally:  # a crew that is killed leaves its processes running
            await asyncio.gather(*map(pods.stop, [*pods.running]))
        assert "Traceback" not in pods.logs()
