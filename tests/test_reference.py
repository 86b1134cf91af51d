"""The generated reference is complete, and shows the docstrings as they are written. No test here builds the site."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

from gossamer import Node

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("crdt", "gossamer", "mesh", "sim", "transport")
LIST_MARKER = re.compile(r"^ *(\d+)\. ", re.M)


def test_the_table_of_topics_has_each_public_member_of_node_once() -> None:
    topics = runpy.run_path(str(ROOT / "docs/hooks/topics.py"))["TOPICS"]
    listed = [name for members in topics.values() for name in members.split()]
    node = Node()  # an instance, so that attributes count too
    public = [name for name in dir(node) if not name.startswith("_")]
    assert sorted(listed) == public


def test_no_wrapped_line_of_a_docstring_begins_like_an_item_of_a_list() -> None:
    """Markdown takes a number with a full stop for a list marker, and drops it. ``Node`` once lost its port."""
    stray = []
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        previous = 0
        for number in map(int, LIST_MARKER.findall(path.read_text(encoding="utf-8"))):
            if number in (1, previous + 1):
                previous = number
            else:
                stray.append(f"{path.relative_to(ROOT)}: {number}.")
    assert stray == [], "wrap these lines at another word"
