"""The guide to protocol backends runs as printed, in a folder without our pytest settings."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.test_docs import Reader, blocks

pytestmark = pytest.mark.posix

GUIDE = blocks("docs/integrations/protocol-backends.md")
(SUITE_COMMAND,) = [text.splitlines()[0].removeprefix("$ ") for _, text in GUIDE if text.startswith("$ pytest")]

# For a test of the suite: a piece of the guide's backend, and a replacement that this test must notice.
BUGS = {
    "test_two_conversations_are_never_mixed": ("turn.context", 'vars(self).setdefault("first", turn.context)'),
    "test_what_was_observed_goes_with_the_next_turn_once": ("in turn.parts]", "in turn.parts[-1:]]"),
    "test_an_error_ends_one_turn_only": ('error=event["error"]', 'text=event["error"]'),
    "test_an_unknown_agent_is_reported": ("return False", "return True"),
}


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    """A reader who has saved the guide's files, and has the plugins of the extra ``test``."""
    with ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.variables["PYTEST_ADDOPTS"] = "-p pytest_asyncio.plugin -p pytest_timeout"
        reader.follow([(kind, text) for kind, text in GUIDE if kind == "python"])
        yield reader


@pytest.mark.slow
def test_the_guide_runs_as_typed(reader: Reader) -> None:
    reader.follow(GUIDE)


@pytest.mark.slow
@pytest.mark.parametrize("test", BUGS)
def test_the_suite_fails_a_broken_backend(reader: Reader, test: str) -> None:
    right, wrong = BUGS[test]
    file = reader.folder / "line_backend.py"
    source = file.read_text(encoding="utf-8")
    assert source.count(right) == 1
    file.write_text(source.replace(right, wrong), encoding="utf-8")

    output = reader.type(f"! {SUITE_COMMAND}")

    failed = re.findall(r"^FAILED \S*::(\w+)", output, re.M)
    assert test in failed, output
    assert "test_an_answer_has_one_shape" not in failed, "the planted bug breaks every reply"


def test_the_suite_fails_if_its_option_names_no_class(reader: Reader) -> None:
    command = SUITE_COMMAND.replace("line_check:", "line_check.")
    reader.type(f"! {command}", "--backend must have the form package:Class, got 'line_check.ServedBackend'")
