"""`call_each` computes with the latest push, whichever runners have missed it."""

from __future__ import annotations

import pytest

from gossamer import ProvidersBusy
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.push import delete
from gossamer.mesh.extensions.folders.runners import Runner
from tests.mesh.extensions.agents.test_call_each import Lab, squares
from tests.mesh.extensions.folders.support import push


class Cluster(Lab):
    """The folder was pushed twice."""

    def __init__(self, world, source) -> None:
        super().__init__(world)
        self.source = source
        self.old = self.push(b"old")
        self.new = self.push(b"new")

    def push(self, code: bytes) -> str:
        return "code@" + push(self.world, self.desk, self.source, {"worker.py": code})["version"]

    def runner(self, name: str, label: str, error: str | None = None):
        host = self.worker(name, folder=label, max_concurrency=1, idempotent=True)
        runner = FoldersExtension.of(host.node).runner = Runner("code", label.partition("@")[2])
        runner.confirm_start()
        if error is not None:
            runner.report(FoldersExtension.of(self.desk.node).catalog.get("code"), error)
        return host

    def load(self, host, label: str) -> None:
        async def publish():
            AgentsExtension.of(host.node).set_folder_version(label)

        self.world.run_in(host, publish())


@pytest.fixture
def cluster(world, tmp_path):
    return Cluster(world, tmp_path / "code")


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("error", [None, "no numpy"])
def test_an_outdated_runner_gets_no_items(cluster, caplog, is_late, error):
    current = cluster.runner("current", cluster.new)
    job = cluster.start(10) if is_late else None
    cluster.runner("attic", cluster.old, error)
    job = job or cluster.start(10)
    cluster.world.run_for(2)
    current.stop()
    cluster.world.run_for(10)
    current.restart()
    assert cluster.outcome(job, within=30) == squares(10)
    assert [*cluster.runs] == ["current"]
    assert caplog.text.count(f"attic runs the outdated {cluster.old}") == 1


@pytest.mark.parametrize("remedy", ["load", "revert", "delete"])
def test_a_job_waits_while_all_runners_are_outdated(cluster, remedy):
    attic = cluster.runner("attic", cluster.old)
    job = cluster.start(3)
    cluster.world.run_for(10)
    assert not cluster.runs
    if remedy == "load":
        cluster.load(attic, cluster.new)
    elif remedy == "revert":
        cluster.push(b"old")
    else:
        cluster.world.run_in(cluster.desk, delete(FoldersExtension.of(cluster.desk.node), "code"))
    assert cluster.outcome(job, within=15) == squares(3)


def test_the_wait_for_the_latest_push_ends_with_the_timeout(cluster):
    cluster.runner("attic", cluster.old)
    error = cluster.outcome(cluster.start(3, timeout=8), within=10)
    assert isinstance(error, ProvidersBusy)
    assert "not the latest push" in str(error)


def test_a_push_that_failed_everywhere_leaves_the_old_code_with_a_warning(cluster, caplog):
    cluster.runner("attic", cluster.old, "no numpy")
    assert cluster.outcome(cluster.start(3), within=5) == squares(3)
    assert f"no runner has loaded {cluster.new}: no numpy" in caplog.text


def test_a_job_continues_with_a_later_push(cluster, caplog):
    attic = cluster.runner("attic", cluster.new)
    job = cluster.start(10)
    cluster.world.run_for(3)
    cluster.load(attic, cluster.push(b"newer"))
    assert cluster.outcome(job, within=15) == squares(10)
    assert "different versions" in caplog.text


@pytest.mark.parametrize("seconds", [0, 0.01, 30])
def test_a_push_names_a_job_only_while_it_runs(cluster, seconds):
    attic = cluster.worker("attic", seconds, cluster.new, max_concurrency=1)
    FoldersExtension.of(attic.node).runner = Runner("code", None)
    cluster.world.run_for(15)
    job = cluster.start(100_000, timeout=100)
    cluster.world.run_until(lambda: cluster.runs, within=10)
    assert push(cluster.world, cluster.desk, cluster.source)["jobs"] == [["desk", "square"]]
    assert push(cluster.world, cluster.desk, cluster.source, name="photos")["jobs"] == []
    job.cancel()
    cluster.world.run_for(0.2)
    assert push(cluster.world, cluster.desk, cluster.source)["jobs"] == []


def test_a_silent_member_does_not_use_up_the_timeout(cluster):
    attic = cluster.runner("attic", cluster.new)
    silent = cluster.world.spawn(names=["cellar"])
    cluster.world.run_for(15)
    with cluster.world.partition([cluster.desk, attic], silent):
        assert cluster.outcome(cluster.start(3, timeout=1.2), within=15) == squares(3)


def test_a_push_names_a_member_that_left_before_the_desk_restarted(cluster):
    cluster.runner("attic", cluster.new).stop()
    cluster.world.run_for(5)
    cluster.desk.stop()
    cluster.desk.restart()
    cluster.world.run_for(5)
    assert push(cluster.world, cluster.desk, cluster.source)["offline"] == ["attic"]
