"""The list of machines, for ``gossamer dask`` and the live page."""

import pytest

from gossamer import Agent
from gossamer.mesh.integrations.dask import hardware, machine, protocol
from gossamer.mesh.integrations.dask.budget import Budget, Hardware
from gossamer.mesh.integrations.dask.control import DaskMachines
from gossamer.mesh.integrations.dask.extension import DaskExtension
from gossamer.sim import World
from tests.mesh.extensions.observe.web.browser import CHROMIUM, attached, chromium
from tests.mesh.extensions.observe.web.page_nodes import served

GIB = 1 << 30


@pytest.fixture(autouse=True)
def measurements(monkeypatch):
    """Each machine has eight cores and Dask 2026.1, in a mesh without a secret."""
    made = []

    async def measure():
        made.append(Hardware(8, 32 * GIB))
        return made[-1]

    monkeypatch.setattr(hardware, "measure", measure)
    monkeypatch.setattr(protocol, "dask_version", lambda: "2026.1")
    monkeypatch.setattr(protocol, "require_closed_mesh", lambda context: None)
    return made


def test_the_list_marks_machines_that_are_unusable_starting_or_silent(measurements):
    with World(seed=1) as world:
        desk, laptop, starting = world.spawn(3)

        def rows(**fields):
            found = world.run_in(desk, DaskMachines(**fields).answer(desk.node))
            return {row["name"]: row for row in found}

        assert rows() == {}
        DaskExtension.of(laptop.node).budget = Budget(cores_max=4, resources="GPU=1")
        laptop.node.add(machine.agent)
        starting.node.add(Agent("dask", type=protocol.AGENT_TYPE))  # it has no handlers yet
        world.run_for(3)

        expected = {"state": "idle", "cores": 4, "memory_bytes": 32 * GIB, "resources": {"GPU": 1}, "dask": "2026.1"}
        assert expected.items() <= rows()[laptop.name].items()
        assert (rows()[starting.name]["state"], rows()[starting.name]["cores"]) == ("unknown", None)

        unusable = rows(versions="Python 3.9 and distributed 2026.1")[laptop.name]
        assert unusable["state"] == "unusable"
        assert unusable["problem"].endswith("install Python 3.9 and distributed 2026.1 there")
        assert "not installed here" in rows(versions="Python 3.9 without distributed")[laptop.name]["problem"]
        assert len(measurements) == 1

        with world.partition([desk], [laptop, starting]):
            silent = rows()[laptop.name]
        assert silent["state"] == "unknown"
        assert silent["problem"].startswith("it does not answer: check")


@pytest.mark.slow
@pytest.mark.skipif(not CHROMIUM, reason="needs Chromium: apt-get install chromium")
async def test_the_page_shows_the_machines_and_their_text_as_text(tmp_path):
    markup = "<img/src/onerror>"
    with chromium(tmp_path / "chromium") as devtools:
        async with attached(devtools) as tab, served(tmp_path, names=("desk", "laptop")) as page:
            DaskExtension.of(page.nodes[1]).budget = Budget(cores_max=4, resources=f"{markup}=1")
            page.nodes[1].add(machine.agent)
            await page.open(tab)
            await tab.use(".side a", "Dask")
            for text in ("laptop", "idle", "32.0 GiB", "2026.1", f"{markup}=1"):
                await tab.shows("#dask-machines td", text)
            await tab.counts("main img", 0)
