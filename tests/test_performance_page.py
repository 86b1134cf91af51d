"""No figure of the README or the performance page is typed by hand."""

from bench.performance.page import texts
from bench.performance.run import Run


def test_the_figures_are_those_of_the_saved_run():
    for page, text in texts(Run.load()).items():
        assert page.read_text(encoding="utf-8") == text, "run `python -m bench.performance --reuse`"
