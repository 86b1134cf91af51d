"""The report is one inert file, and looking at a run does not change it."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.errors import HandlerFailed
from gossamer.mesh.messaging.content.received import Request
from gossamer.sim import World, scenario
from gossamer.sim.base.plan import Plan
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.tools.cli import group
from gossamer.sim.tools.record import Recorder, shown
from gossamer.sim.tools.report import MESSAGES, data_of, inert, page
from tests.sim.scenarios import find

EVIL = "</script><img src=x onerror=alert(1)><!--\u2028&"


def data_in(html: str) -> Any:
    found = re.search(r'<script type="application/json" id="data">(.*?)</script>', html, re.S)
    assert found is not None
    return json.loads(found[1])


@given(text=st.text())
def test_any_text_is_data_and_never_markup(text: str) -> None:
    said = inert({"a": [text, EVIL]})
    assert not set(said) & set("<>&\u2028\u2029")
    assert json.loads(said)["a"][1] == EVIL


@scenario(nodes=2)
def malice(world: World) -> None:
    """Writes markup."""
    world.run_until(everybody_sees_everybody)
    for each in world.nodes:
        each.node.register(EVIL).set(EVIL)
    world.note(f"said {EVIL}".replace("\u2028", ""))
    world.run_for(1.0)


def test_what_peers_made_stays_inert_and_whole() -> None:
    recorder = Recorder()
    html = page(data_of(malice, malice.run(1, recorder=recorder), recorder, EVIL))
    data = data_in(html)
    assert data["again"] == EVIL and "<img src=x" not in html and html.count("</script>") == 2
    states = [json.loads(data["texts"][look[4]]) for look in data["looks"][0]]
    assert states[-1][EVIL] == EVIL


def test_only_the_pages_own_script_may_run_and_nothing_is_fetched() -> None:
    html = page({"held": True})
    script = re.search(r"<script>(.*?)</script>", html, re.S)
    assert script is not None
    digest = base64.b64encode(hashlib.sha256(script[1].encode()).digest()).decode()
    assert f"default-src 'none'; style-src 'unsafe-inline'; script-src 'sha256-{digest}'" in html
    assert not re.search(r"(src|href)=|https?:|@import|url\(|innerHTML|insertAdjacent|document\.write|eval\(", html)


@pytest.mark.parametrize("name", ["maelstrom-g-set", "lost-disk", "clock-jump"])
def test_recording_changes_nothing(name: str) -> None:
    told, recorder = find(name), Recorder()
    outcome = told.run(4, recorder=recorder)
    plain = told.run(4)
    assert outcome.trace_hash == plain.trace_hash and outcome.plan() == plain.plan()
    assert outcome.stats["faults"] == plain.stats["faults"]


def test_the_report_shows_what_happened() -> None:
    recorder, told = Recorder(), find("split")
    outcome = told.run(3, recorder=recorder)
    data = data_in(page(data_of(told, outcome, recorder, told.replay(3))))
    began, took, senders, receivers, *_ = data["messages"]
    frames = outcome.stats["frames"]
    assert sum(each >= 0 for each in took) == frames["delivered"] + outcome.stats["datagrams"]["delivered"]
    (cut,) = data["faults"]
    assert [sorted(side) for side in cut["nodes"]] == [[0, 1, 2], [3, 4]] and cut["fired"] > 0
    left = {0, 1, 2}
    across = [
        arrived for at, lasts, a, b in zip(began, took, senders, receivers, strict=True)
        if lasts >= 0 and (a in left) != (b in left) and cut["from"] < (arrived := at + lasts) < cut["to"]
    ]  # fmt: skip
    assert not across  # no arrow ends on the other side of a cut
    assert [each["held"] for each in data["demands"] + data["ends"]] == [True] * 6
    last = [data["texts"][rows[-1][3]] for rows in data["looks"]]
    assert len(set(last)) == 1
    assert any(data["texts"][each].startswith("member.down member=n") for each in data["events"][3])


@scenario(nodes=2)
def shop(world: World) -> None:
    """One buys from the other, whose handler has a bug."""
    office, customer = world.nodes
    world.run_until(everybody_sees_everybody)

    @office.node.on("buy")
    async def buy(request: Request[str]) -> int:
        office.node.counter("sold").increment()
        return {"seats": 3}["seat"]

    assert world.operation("customer-1")
    with pytest.raises(HandlerFailed):
        world.run(customer.node.request(office.name, "buy", "a seat"))
    world.run_for(1.0)


def test_messages_clients_and_logged_errors_are_told_in_words() -> None:
    recorder = Recorder()
    outcome = shop.run(1, recorder=recorder)
    data = data_in(page(data_of(shop, outcome, recorder, "")))
    said = {(MESSAGES[kind], data["texts"][text]) for text, kind in zip(*data["messages"][5:7], strict=True)}
    assert ("message", "request buy 'a seat'") in said and ("message", "reply failed \"KeyError: 'seat'\"") in said, (
        said
    )
    assert ("write", "main: sold = 1") in said
    assert {("upkeep", "probe"), ("upkeep", "handshake"), ("datagram", "datagram")} <= said
    happened = {kind: data["texts"][text] for _, kind, _, text in zip(*data["events"], strict=True)}
    assert happened["operation"] == "customer-1"
    assert re.search(r"request 'buy' of n2.*KeyError: 'seat' \(test_report\.py:\d+ in buy\)", happened["error"])


def test_a_large_state_is_shortened_and_another_one_looks_other() -> None:
    one, other = ({"few": [1], "many": [*range(500), last]} for last in (1, 2))
    assert shown(one) == shown(dict(reversed(one.items()))) != shown(other)
    short = json.loads(shown(one))
    assert short["few"] == [1] and len(short["many"]) < 300 and "characters" in short["many"]


def test_run_and_replay_write_it(tmp_path: Path) -> None:
    saved, one, other = tmp_path / "a.json", tmp_path / "a.html", tmp_path / "b.html"
    run = CliRunner().invoke(group, ["run", "split", "--seed", "2", "--report", str(one), "--save", str(saved)])
    assert run.exit_code == 0, run.output
    again = CliRunner().invoke(group, ["replay", str(saved), "--report", str(other)])
    assert again.exit_code == 0, again.output
    first, second = data_in(one.read_text()), data_in(other.read_text())
    assert second["again"] == f"gossamer sim replay {saved}" and first["hash"] == second["hash"]
    assert Plan.decode(saved.read_text()).scenario == "split"


CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


def browsed(address: str, folder: Path) -> str:
    """The page there as it is after its script ran."""
    assert CHROMIUM is not None
    options = (
        "--headless", "--no-sandbox", "--disable-gpu", "--allow-file-access-from-files", "--virtual-time-budget=3000",
        f"--user-data-dir={folder / 'profile'}", "--window-size=800,1500", "--dump-dom",
    )  # fmt: skip
    return subprocess.run(
        [CHROMIUM, *options, address], capture_output=True, text=True, timeout=120, check=False
    ).stdout


# A window cannot be as narrow as a phone, a frame in it can.
PHONE = """<iframe src="run.html" style="width:390px;height:1500px;border:0"></iframe><p id=told></p>
<script>onload = () => {
  const page = document.querySelector("iframe").contentDocument, rows = [...page.querySelectorAll(".event")];
  const row = rows.find(each => / = /.test(each.textContent));
  const text = row.children[3].getBoundingClientRect();
  const next = rows[rows.indexOf(row) + 1] || rows[rows.indexOf(row) - 1];
  const apart = Math.abs(next.getBoundingClientRect().top - row.getBoundingClientRect().top);
  const beyond = page.documentElement.scrollWidth - page.documentElement.clientWidth;
  told.textContent = JSON.stringify([beyond, text.width, text.right, apart, row.offsetHeight])
}</script>"""


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium here to open the page with")
def test_on_a_phone_it_fits_and_each_event_says_what_happened(tmp_path: Path) -> None:
    told, recorder = find("chaos"), Recorder()
    outcome = told.run(1, recorder=recorder)
    (tmp_path / "run.html").write_text(page(data_of(told, outcome, recorder, "")), encoding="utf-8")
    (tmp_path / "phone.html").write_text(PHONE)
    found = re.search(r"<p id=\"told\">(.*?)</p>", browsed((tmp_path / "phone.html").as_uri(), tmp_path))
    assert found is not None
    beyond, text, right, apart, high = json.loads(found[1])
    assert beyond == 0 and 200 < text < right < 390
    assert apart == high, "one row lies over the next"


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium here to open the page with")
def test_a_browser_runs_the_page(tmp_path: Path) -> None:
    """Under its own content policy, without a network: what the script puts on the page is there."""
    file, told, recorder = tmp_path / "run.html", find("split"), Recorder()
    outcome = told.run(3, recorder=recorder)
    file.write_text(page(data_of(told, outcome, recorder, told.replay(3))), encoding="utf-8")
    shown = browsed(f"{file.as_uri()}#at=20&node=n4", tmp_path)
    text = re.sub(r"<script.*?</script>|<[^>]+>", " ", shown, flags=re.S)
    assert "<title>split, seed 3: passed</title>" in shown
    assert "Passed" in text and "everybody sees everybody" in text and "20.000000 s" in text
    assert re.search(r"sees down\s+n1, n2, n3", text), text[-3000:]  # n4, at that moment
    assert re.search(r"[\d,]+ of [\d,]+ events", text) and "partition" in text
