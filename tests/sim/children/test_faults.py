"""Drawn plans kill and pause single workers, and the trace and the report name them."""

import re
import sys
from pathlib import Path

import pytest

from gossamer.sim import Nemesis, draw_plan, scenario
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import data_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="children are simulated as on Linux")

APP = """
import multiprocessing, time

def work():
    while True:
        print("working")
        time.sleep(0.1)

if __name__ == "__main__":
    workers = []
    while True:
        workers = [worker for worker in workers if worker.is_alive()]
        while len(workers) < 2:
            workers.append(multiprocessing.get_context("spawn").Process(target=work))
            workers[-1].start()
        time.sleep(0.5)
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(APP)


def under_faults(kind, *, aimed):
    @scenario
    def workers(world):
        web = world.host("web", "app.py")
        world.run_for(0.2)
        nemesis = Nemesis(world, draw_plan(world, 3, [kind], aimed=aimed))
        nemesis.run(3)
        nemesis.end()
        world.run_for(1)
        assert len(web.machine.processes) == 3
        assert not any(process.stops for process in web.machine.processes)

    return workers


def struck_child(workers, *, at_a_line):
    """Return the first run in which a fault has struck a child, and that fault."""
    for seed in range(40):
        outcome = workers.run(seed, keep_trace=True)
        assert outcome.error is None
        for fault in outcome.world.faults:
            if "(child " in fault.text and fault.fired and (" in work" in fault.text) == at_a_line:
                return outcome, fault
    pytest.fail("no fault has struck a child")


@pytest.mark.parametrize("aimed", [False, True])
@pytest.mark.parametrize(("kind", "line"), [("kill", " ended by SIGKILL"), ("pause", ": pause")])
def test_a_plan_strikes_a_single_worker_and_repeats(kind, line, aimed):
    workers = under_faults(kind, aimed=aimed)
    outcome, fault = struck_child(workers, at_a_line=aimed)
    child = re.search(r"child \d+", fault.text)[0]
    at_that_time = [text for text in outcome.lines if text.startswith(f"{fault.began} web ")]
    assert len(at_that_time) == 1 and at_that_time[0].startswith(f"{fault.began} web {child}{line}")
    assert workers.run(outcome.seed, plan=outcome.plan()).trace_hash == outcome.trace_hash


def test_the_report_names_the_child_in_its_output_and_its_fault():
    workers = under_faults("kill", aimed=True)
    outcome, fault = struck_child(workers, at_a_line=True)
    recorder = Recorder()
    recorded = workers.run(outcome.seed, recorder=recorder)
    texts = data_of(workers, recorded, recorder, "")["texts"]
    assert {"child 1 starts", "[child 1] working", "[child 2] working"} <= {*texts}
    assert any(text.startswith(f"kill {fault.text}") for text in texts)
