"""The difference of two texts as edits, and edits of an older text put onto a newer one."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.crdt.sequence.difference import difference
from tests.crdt.line_counts import lines_run
from tests.crdt.replicas import apart, meet

some = settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])


@some
@given(st.text("ab茶水 \n", max_size=30), st.text("ab茶水 \n", max_size=30))
def test_the_difference_leads_from_one_to_the_other(old: str, new: str) -> None:
    made = old
    for begin, end, text in reversed(difference(old, new)):
        made = made[:begin] + text + made[end:]
    assert made == new
    (doc,) = apart("a")
    doc.text("t").append(old)
    doc.text("t").edit(new)
    assert str(doc.text("t")) == new
    assert doc.text("t").edit(new) is None and len(doc.changes_since({})) <= 2


@some
@given(*[st.lists(st.sampled_from(("one ", "two ", "three\n", "four ")), max_size=8) for _ in range(3)])
def test_an_edit_of_an_older_text_leaves_what_others_changed(old: list[str], new: list[str], now: list[str]) -> None:
    """Letters of the old text are there if both kept them; what either put in is there."""
    base, mine, theirs = "".join(old), "".join(new), "".join(now)
    (doc,) = apart("a")
    doc.text("t").append(theirs)
    doc.text("t").edit(mine, base)
    got = str(doc.text("t"))
    kept = len(base) - sum(end - begin for begin, end, _ in difference(base, mine))
    put = sum(len(text) for _, _, text in difference(base, mine))
    assert put <= len(got) <= put + len(theirs)
    if base == theirs:
        assert got == mine and len(got) == kept + put
    if base == mine:
        assert got == theirs


def test_two_corrections_of_one_word_are_both_there() -> None:
    """It was there twice."""
    ann, bob = apart("ann", "bob")
    ann.text("t").append("a nonexistant diference here")
    meet(ann, bob)
    ann.text("t").edit("a nonexistent diference here")
    bob.text("t").edit("a nonexistant difference here")
    meet(ann, bob)
    assert str(ann.text("t")) == str(bob.text("t")) == "a nonexistent difference here"
    ann.text("t").edit("a Nonexistent difference here")
    bob.text("t").edit("a nonexistent! difference here")
    meet(ann, bob)
    assert str(ann.text("t")) == str(bob.text("t")) == "a Nonexistent! difference here"


@pytest.mark.parametrize(
    "sentence",
    ["我们明天下午在北京开会", "きのうカフェで本を読んだ", "ผมชโรงพยาบาล", "ທກຄໂຮງພະຍາບານ", "𠀀𠀁𠀂𠀃𠀄𠀅𠀆𠀇"],
)
def test_edits_of_different_letters_merge_in_a_script_without_spaces(sentence: str) -> None:
    first, middle, last, *letters = sentence
    base = "".join(letters)
    for index in range(2, len(base) - 2):
        ann, bob = apart("ann", "bob")
        ann.text("t").append(base)
        meet(ann, bob)
        bobs = base[:index] + middle + base[index + 1 :]
        ann.text("t").edit(first + base[1:-1] + last)
        bob.text("t").edit(bobs)
        meet(ann, bob)
        assert str(ann.text("t")) == first + bobs[1:-1] + last


def test_what_repeats_itself_is_compared_no_longer_than_anything_else(monkeypatch) -> None:
    """Cells of a table, between which others were put in: a thousand took half a minute."""
    monkeypatch.setattr("gossamer.crdt.sequence.difference.STEPS_MAX", 100_000)
    spent = []
    for cells in (500, 1000):
        old, new = "0," * cells, "0,1," * (cells // 2) + "end"
        with lines_run() as lines:
            edits = difference(old, new)
        spent.append(lines[0])
    assert spent[1] < 4 * spent[0]  # about the same: 500 take all the steps there are
    for begin, end, text in reversed(edits):
        old = old[:begin] + text + old[end:]
    assert old == new


def test_two_who_edit_a_copy_each_keep_both_changes() -> None:
    (doc,) = apart("a")
    base = "the quick fox\njumps over\nthe dog\n"
    doc.text("t").append(base)
    doc.text("t").edit("the quick brown fox\njumps over\nthe lazy dog\n", base)
    doc.text("t").edit("The quick fox\njumps\nthe dog\nagain\n", base)
    assert str(doc.text("t")) == "The quick brown fox\njumps\nthe lazy dog\nagain\n"
    assert len(difference("x\n" * 5000 + "a", "x\n" * 5000 + "b")) == 1
