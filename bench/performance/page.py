"""Fills the figures of a run into the templates.

``{bench: what}`` is our figure. ``{bench: what; a; b}`` is a row's cells with ours and those of the references.
A reference without a name leaves its cell empty. ``{bench: what = a}`` is the figure of one reference, and
``{bench: what, *}`` a row's cells for each way to a node.
"""

import re
from pathlib import Path

from bench.performance.run import ROOT, US, Run

PLACES = ("node", "host", "guest", "join")
README_TABLE = re.compile(r"^\| what \| gossamer \| peer \| \|\n(?:\|.*\n)+", re.MULTILINE)


def texts(run: Run) -> dict[Path, str]:
    """The content of each file that shows figures."""
    readme = ROOT / "README.md"
    return {
        ROOT / "docs/reference/performance.md": _fill("page.md", run),
        readme: README_TABLE.sub(_fill("readme-table.md", run), readme.read_text(encoding="utf-8")),
    }


def _fill(template: str, run: Run) -> str:
    def cells(placeholder: re.Match[str]) -> str:
        name, *references = placeholder[1].split("; ")
        if name.endswith("*"):
            return " | ".join(run.text(name.replace("*", place)) for place in PLACES)
        if " = " in name:
            return run.text(*name.split(" = "))
        return " | ".join(who and run.text(name, who) for who in (US, *references))

    text = Path(__file__).with_name(template).read_text(encoding="utf-8")
    text = text.replace("{machine}", run.machine).replace("{versions}", run.versions)
    return re.sub(r"\{(.+?)\}", cells, text)
