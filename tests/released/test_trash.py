"""Release 0.6 reads what the trash has written."""

import subprocess

import pytest

from gossamer.crdt import Document
from tests.crdt.test_table_trash import Issue, issue

pytestmark = [pytest.mark.released, pytest.mark.previous]

READER = """
import sys
from dataclasses import make_dataclass
from gossamer.crdt import Document

doc = Document("old")
doc.join(sys.stdin.buffer.read())
print(dict(doc.table("issues", make_dataclass("Issue", [("votes", int), ("notes", list[str])]), strict=True)))
"""


def test_it_hides_the_trash_and_shows_an_undeleted_record_with_its_empty_list(oldest_python, tmp_path):
    doc = Document("new")
    table = doc.table("issues", Issue, trash=True)
    table.update({"a": issue(), "b": issue()})
    table.clear()
    table.undelete("a")
    shown = subprocess.check_output([oldest_python, "-c", READER], input=doc.snapshot(), cwd=tmp_path)
    assert shown.strip() == b"{'a': Issue(votes=3, notes=[])}"
