"""Since the previous release there are only corrections, each with its two programs, and options."""

import re

import pytest

from tests.released.checks import HERE, RELEASES
from tests.test_docs import ROOT

INTRODUCTION = "This release only corrects wrong results, and adds options."
OPTIONS_INTRODUCTION = "These options affect existing programs:"
CORRECTION = re.compile(r"- .* <!-- ([\w.-]+, [\w.-]+(?:; [\w.-]+, [\w.-]+)*) -->")


def programs(line):
    """The names of the fixed and the nearest program, for each correction of this line."""
    found = CORRECTION.fullmatch(line)
    return [pair.split(", ") for pair in found[1].split("; ")] if found else []


def is_correction(line):
    pairs = programs(line)
    return pairs and all(
        (HERE / "fixed" / f"{fixed}.py").exists() and (HERE / "nearest" / f"{nearest}.py").exists()
        for fixed, nearest in pairs
    )


def problems(section):
    """Yield each line that is neither a correction with two programs, nor an option with its name."""
    kind = None
    for line in filter(None, section.splitlines()):
        if line in ("### Corrections", "### Options"):
            kind = line
        elif kind == "### Corrections":
            if not line.startswith("#### ") and not is_correction(line):
                yield line
        elif kind == "### Options":
            if line != OPTIONS_INTRODUCTION and not re.fullmatch(r"- .*`.+`.*", line):
                yield line
        elif line != INTRODUCTION:
            yield line


def newest_section():
    page = (ROOT / "docs/reference/changes.md").read_text(encoding="utf-8")
    _, first, *_ = page.split("\n## ")
    title, _, section = first.partition("\n")
    assert title == f"From {RELEASES[-1].name}"
    return section


def test_each_change_is_a_correction_or_an_option():
    assert [*problems(newest_section())] == []


def test_each_program_that_shows_a_fault_belongs_to_a_listed_correction():
    listed = {fixed for line in newest_section().splitlines() for fixed, _ in programs(line)}
    assert listed == {program.stem for program in HERE.glob("fixed/*.py")}


@pytest.mark.parametrize(
    "section",
    [
        "These design changes cannot be turned off:",
        "### Options\n### Design changes",
        "### Options\n- A job waits longer.",
        "### Corrections\n- A job waits longer.",
        "### Corrections\n- A job waits longer. <!-- no-such-program, call-gets-a-late-slot -->",
    ],
)
def test_a_third_kind_of_change_is_refused(section):
    assert [*problems(section)] == section.splitlines()[-1:]
