"""Real processes and databases: nothing is missing or doubled after an outage, ``kill -9`` and a scale-down."""

from __future__ import annotations

import json
import os
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from gossamer import Client, UnknownTask
from gossamer.mesh.cli.output.values import plain
from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import Nodes, until
from tests.mesh.integrations.archive.archives import PASSWORD, SERVERS, TEXTS, VALUE, database

pytestmark = pytest.mark.services

WORKER = "tests.mesh.integrations.archive.archive_worker"


def finish(nodes: Nodes, name: str, count: int = 20) -> list[str]:
    """The ids of tasks that have completed."""

    def one(_: int) -> str:
        task = client.submit("echo", {"value": VALUE})
        with suppress(UnknownTask):  # it is forgotten already
            task.result(timeout=NEVER_S)
        return task.id

    with Client(join=nodes.ready[name]["addresses"][0]) as client, ThreadPoolExecutor(20) as threads:
        return [*threads.map(one, range(count))]


@contextmanager
def outage(server: Any, folder: Path) -> Iterator[None]:
    if server is None:
        with closing(sqlite3.connect(folder / "shared.db", timeout=NEVER_S)) as db:
            db.execute("BEGIN EXCLUSIVE")
            yield
    else:
        server.kill()
        yield
        server.start()


def assert_each_once(rows: list[dict[str, Any]], ids: list[str]) -> None:
    assert Counter(each["id"] for each in rows) == Counter(ids)
    assert all(each["result"] == plain(VALUE) for each in rows)


@pytest.mark.parametrize("outage_s", [0, pytest.param(60, marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", ["sqlite", *SERVERS])
def test_a_database_has_each_task_once(kind: str, outage_s: float, tmp_path: Path) -> None:
    with database(kind, tmp_path) as (url, server), Nodes(tmp_path) as nodes, (tmp_path / "errors").open("w") as errors:
        nodes.errors, options = errors, ("--archive", url, "--mirror", "main")
        nodes.home["PYTHONPATH"] = os.pathsep.join(sys.path)  # the clients may be installed elsewhere
        names = ("ann", "ben", "cal") if outage_s else ("ann",)
        running = {name: nodes.start(name, *options, program=WORKER) for name in names}
        ids = finish(nodes, "ann")
        with outage(server, tmp_path):
            ends_at = time.monotonic() + outage_s
            nodes.json("put", TEXTS[5], json.dumps(plain(VALUE)), "--data", "ann")
            ids += finish(nodes, "ann")
            running[names[-1]].kill()
            running[names[-1]].wait()
            nodes.start(names[-1], *options, program=WORKER)
            while time.monotonic() < ends_at:
                ids += finish(nodes, "ann")
            if outage_s:
                running["ben"].terminate()
                assert running["ben"].wait() == 0
        until(lambda: len(nodes.json("history", "--archive", url)) >= len(ids))
        assert_each_once(nodes.json("history", "--archive", url, "--state", "completed", "--since", "7d"), ids)
        [key] = until(lambda: nodes.json("history", "--archive", url, "--mirror", "main"))
        assert (key["key"], key["value"]) == (TEXTS[5], plain(VALUE))
        print(f"{kind}: {len(ids)} tasks")
    assert PASSWORD not in (tmp_path / "errors").read_text()


@pytest.mark.parametrize("count", [20, pytest.param(1000, marks=pytest.mark.soak)])
def test_the_default_archive_outlasts_all_nodes_that_kept_a_task(count: int, tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        running = {name: nodes.start(name, program=WORKER) for name in ("ann", "ben", "cal")}
        nodes.wait_for_all()
        ids = finish(nodes, "ann", count)
        for each in running.values():
            each.kill()
            each.wait()
        running = {name: nodes.start(name, program=WORKER) for name in running}
        nodes.start("dan", program=None)
        nodes.wait_for_all()
        until(lambda: not nodes.json("task", "list", "--data", "ann"))
        for each in running.values():
            each.terminate()
        assert [each.wait() for each in running.values()] == [0, 0, 0]
        assert_each_once(nodes.json("history"), ids)
