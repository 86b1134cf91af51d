"""The lines of the report show what the machines did. The tests read the pixels that a browser has drawn."""

import asyncio
import colorsys
import json
import re
import time

import pytest

from gossamer.sim import scenario
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import data_of, page
from tests.sim.test_report import CHROMIUM, browsed

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="no chromium here to open the page with")]

# For each theme and machine, 7 pixels from the middle of each second. That is the period of a dashed line.
PROBE = """<script>
const pixels = ["light", "dark"].map(name => {
  theme(name);
  return D.nodes.map((_, n) => Array.from({length: Math.floor(D.seconds)}, (_, second) => {
    view((second + .4) * 1e6, (second + .6) * 1e6);
    draw();
    return Array.from({length: 7}, (_, k) => [...strip.getContext("2d").getImageData(k, n, 1, 1).data]);
  }));
});
document.title = JSON.stringify(pixels);
</script>"""


async def tick():
    """The recorder samples only after a step, and a single node makes few."""
    for _ in range(400):
        await asyncio.sleep(0.1)


@scenario(nodes=1)
def one_step_a_second(world):
    world.start(tick())
    (node,) = world.nodes
    host = world.host("host", lambda: time.sleep(99))
    node.node.counter("n").increment()
    world.run_for(1)
    node.pause(2).asked = False
    node.pause(1).asked = False
    host.spawn(dict)  # it exits at once
    world.run_for(3)
    node.kill().remove()
    host.pause(1).asked = False
    host.kill()
    for _ in range(30):
        world.run_for(1)
        node.node.counter("n").increment()


@pytest.fixture(scope="module")
def themes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("report")
    recorder = Recorder()
    outcome = one_step_a_second.run(0, recorder=recorder)
    assert outcome.error is None, outcome.explain()
    html = page(data_of(one_step_a_second, outcome, recorder, ""))
    file = folder / "run.html"
    file.write_text(re.sub(r"script-src '.*?'", "script-src 'unsafe-inline'", html) + PROBE, encoding="utf-8")
    return json.loads(re.search(r"<title>(.*?)</title>", browsed(file.as_uri(), folder))[1])


def style_of(pixels):
    drawn = [alpha > 0 for *_, alpha in pixels]
    return "solid" if all(drawn) else "dashed" if any(drawn) else "absent"


def test_a_colour_changes_with_the_state_and_not_with_a_pause_or_a_restart(themes):
    for node, _ in themes:
        colours = [tuple(pixels[0]) for pixels in node]
        assert len(set(colours[:5])) == 1
        assert len(set(colours[4:])) == len(colours[4:])


def test_no_state_is_red_orange_or_grey(themes):
    for node, _ in themes:
        for pixels in node:
            hue, saturation, _ = colorsys.rgb_to_hsv(*pixels[0][:3])
            assert 60 < hue * 360 < 300 and saturation > 0.3


def test_a_line_is_drawn_while_any_program_runs_and_dashed_while_any_pause_lasts(themes):
    for node, host in themes:
        assert [*map(style_of, node[:4])] == ["solid", "dashed", "dashed", "solid"]
        assert [*map(style_of, host[:7])] == ["solid"] * 4 + ["absent"] * 3
