"""What the report says about a run agrees with that run, and can be read. The tests read it in a browser."""

import json
import re
from html import unescape

import pytest

from gossamer.sim import bridge, scenario
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import data_of, page
from tests.sim.test_report import CHROMIUM, browsed

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="no chromium here to open the page with")]

# The texts, and the boxes of the faults' names and of the marks of their beginnings, as [left, right, middle].
PROBE = """<script>
const names = [], marks = [], canvas = scene.getContext("2d");
canvas.fillText = (text, x, y) => /^pause/.test(text) && names.push([x, x + canvas.measureText(text).width, y]);
canvas.fillRect = (left, top, width) => width === 2.5 && marks.push([left, left + width, top + 8]);
view(0, T); look(T, 0); drawScene();
const ids = ["moral", "demands", "faults", "legend", "facts", "state"];
const texts = Object.fromEntries(ids.map(id => [id, $(id).innerText]));
document.title = JSON.stringify({ names, marks, ...texts });
</script>"""


@scenario(nodes=3)
def storm(world):
    """Nothing fails."""
    first, second, third = world.nodes
    world.run_for(5)
    with world.naming("partition.extra"):
        faults = [world.partition(bridge(["n3"], ["n2"], ["n1"]))]
    faults += [world.one_way([first, second], "absent")]
    for fault in faults:
        fault.asked = False
    world.count("drawn in vain", 1)
    for number in range(40):
        third.pause(0.01 if number else 2).asked = not number
        world.run_for(0.1)
    raise AssertionError("planted")


@pytest.fixture(scope="module")
def shown(tmp_path_factory):
    folder = tmp_path_factory.mktemp("report")
    recorder = Recorder()
    data = data_of(storm, storm.run(0, recorder=recorder), recorder, "")
    data["texts"][data["looks"][0][-1][5]] = "n1:alive n2:down n10:down n2:down n2:down"
    file = folder / "run.html"
    file.write_text(re.sub(r"script-src '.*?'", "script-src 'unsafe-inline'", page(data)) + PROBE, encoding="utf-8")
    title = re.search(r"<title>(.*?)</title>", browsed(file.as_uri(), folder))[1]
    return json.loads(unescape(title)) | {"fired": [fault["fired"] for fault in data["faults"]]}


def test_the_checks_agree_with_the_table_of_faults(shown):
    assert 0 in shown["fired"] and "0, optional" in shown["faults"]
    assert f"{sum(map(bool, shown['fired']))} of 42 faults took effect" in shown["demands"]
    assert "every requested" not in shown["demands"]


def test_signs_and_names_are_explained(shown):
    assert "n2 and n1 cannot reach each other, but both reach n3" in shown["faults"]
    assert "packets from n1, n2 to absent are dropped" in shown["faults"]
    assert "“extra”" in shown["legend"] and "“aimed”" not in shown["legend"]
    assert "1 had no effect" in shown["facts"] and "in vain" not in shown["facts"]


def test_a_failed_run_does_not_state_what_it_expected_as_a_fact(shown):
    assert shown["moral"] == "Expected: Nothing fails."


def test_members_of_one_name_are_counted(shown):
    assert "n2 (3 starts), n10" in shown["state"]


def test_no_fault_is_drawn_over_the_name_of_another(shown):
    assert len(shown["marks"]) == 42 and 10 < len(shown["names"]) < 40
    for left, right, middle in shown["names"]:
        assert not [mark for mark in shown["marks"] if mark[2] == middle and left < mark[1] and mark[0] < right]
