"""No figure of the README or the performance page is typed by hand."""

from bench.performance.page import texts
from bench.performance.run import Run


def test_the_figures_are_those_of_the_saved_run():
    for page, text in texts(Run.load()).items():
        assert page.read_text(encoding="utf-8") == text, "run `python -m bench.performance --reuse`"


def test_a_variant_keeps_its_own_figure_beside_plain_gossamer(monkeypatch) -> None:
    line = '{"bench": "messages", "what": "batches", "unit": "/s", "seen": 3, "beside": {"gossamer": 1, "zenoh": 2}}'
    for name in ("_check_machine", "_machine", "_versions"):
        monkeypatch.setattr(f"bench.performance.run.{name}", lambda: "")
    monkeypatch.setattr("subprocess.check_output", lambda *command, **options: line)
    assert Run.measure().figures == {"messages: batches": {"gossamer": 3, "zenoh": 2}}
