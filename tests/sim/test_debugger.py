"""pdb stops at the same lines of a threaded app as it does outside the simulator, with every seed."""

import io
import pdb
import re
import runpy
import sys
from pathlib import Path

import pytest

from gossamer.sim import World

APP = """import sys, threading
def double(number):
    return 2 * abs(number)
def work():
    answer = 21
    {call}
    answer = double(answer)
    answer = max(answer, 0)
    return answer
is_done = threading.Event()
def serve():
    {in_thread}
thread = threading.Thread(target=serve)
thread.start()
{in_main}
is_done.set()
thread.join()
"""
STEPS = "step\n" * 6 + "p answer\ncontinue\n"


def stops(run, monkeypatch):
    output = io.StringIO()
    debugger = pdb.Pdb(stdin=io.StringIO(STEPS), stdout=output, nosigint=True, readrc=False)
    monkeypatch.setattr(sys, "breakpointhook", debugger.set_trace)
    tracer = sys.gettrace()
    try:
        run()
    finally:
        sys.settrace(tracer)
    found = re.findall(r"\w+\.py\(\d+\)\w+|\(Pdb\) \d+", output.getvalue())
    return {*found} - {"app.py(6)work"}  # Python 3.13 may also stop at the call itself


@pytest.mark.parametrize("call", ["breakpoint()", "sys.breakpointhook()"])
@pytest.mark.parametrize(("in_thread", "in_main"), [("work()", ""), ("is_done.wait()", "work()")])
def test_the_debugger_stays_in_the_app(call, in_thread, in_main, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(APP.format(call=call, in_thread=in_thread, in_main=in_main))
    expected = stops(lambda: runpy.run_path(str(tmp_path / "app.py")), monkeypatch)
    assert "(Pdb) 42" in expected
    kinds = set()
    for seed in range(24):
        with World(seed) as world:
            world.host("app", "app.py")
            assert stops(lambda: world.run_for(1), monkeypatch) == expected, seed
        kinds.update(fault.kind for fault in world.faults)
    assert kinds == {"preemption"}
