"""Changes that move to a new log give what their author would have written, had it begun that log before them."""

from __future__ import annotations

import random

import pytest

from gossamer.crdt import Change, Counter, Document
from gossamer.crdt.engine.rebase import Rebase
from tests.document_actions import ARGUMENTS, DELETABLE, PATHS, Action, perform, random_argument

KINDS = sorted({*ARGUMENTS} - {"bounded", "transfer"})


def draw(rng: random.Random, kinds: list[str], count: int) -> list[list[Action]]:
    """Return transactions in which each path has mostly one type, so that few are refused."""

    def action() -> Action:
        at = rng.randrange(len(kinds))
        kind = rng.choice([kinds[at]] * 6 + ["delete"] + ["inside"] * 6 * (kinds[at] == "list"))
        path = rng.choice(DELETABLE) if kind == "delete" else PATHS[at]
        return kind, path, random_argument(rng, kind)

    return [[action() for _ in range(rng.choice([1, 1, 3]))] for _ in range(count)]


def run(doc: Document, transactions: list[list[Action]]) -> None:
    for actions in transactions:
        with doc.transaction():
            for action in actions:
                perform(doc, action)


def sent(changes: list[Change]) -> list[Change]:
    return [Change.decode(change.encode()) for change in changes]


def rebased(before: Document, copy: Document) -> tuple[list[Change], int]:
    """Return the changes of ``copy`` since ``before`` in the log "new", and how many were left out."""
    rebase = Rebase(before, "new", {"old": before.clock.get("old")})
    results = [rebase.repeat(change) for change in sent(copy.changes_since(before.clock))]
    return sent([change for result in results for change in result or ()]), results.count(None)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 40))])
def test_moved_changes_merge_like_those_of_a_new_log(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(15):
        kinds = [rng.choice(["list", "text", "counter", *KINDS]) for _ in range(rng.randint(1, 4))]
        original = Document("old")
        other = Document("other")
        for _ in range(rng.randint(0, 3)):
            for writer, reader in ((original, other), (other, original)):
                run(writer, draw(rng, kinds, rng.randint(0, 6)))
                reader.apply(writer.changes_since(reader.clock))
        backup = original.snapshot()
        before = Document.load(backup, "reader")
        copy = Document.load(backup, "old")
        renewed = Document.load(backup, "new")
        offline = draw(rng, kinds, rng.randint(1, 20))
        run(copy, offline)
        run(renewed, offline)
        run(original, draw(rng, kinds, rng.randint(0, 8)))

        changes, left_out = rebased(before, copy)
        assert not left_out
        alone = Document.load(backup, "reader")
        alone.apply(changes)
        assert alone.value == copy.value
        merged, expected = (Document.load(original.snapshot(), "reader") for _ in range(2))
        merged.apply(changes)
        expected.apply(renewed.changes_since(before.clock))
        assert (merged.value, merged.conflicts()) == (expected.value, expected.conflicts())


def test_a_default_that_both_histories_have_edited_is_there_once() -> None:
    original = Document("old")
    original.defaults({"list": [1, 2], "text": "ab", "n": 7})
    before = Document.load(original.snapshot(), "reader")
    copy = Document.load(original.snapshot(), "old")
    for doc, number in ((original, 3), (copy, 4)):
        doc.list("list").append(number)
        doc.text("text").insert(2, str(number))
        doc.counter("n").increment(number)
    changes, _ = rebased(before, copy)
    original.apply(changes)
    assert (sorted(original.value["list"]), sorted(original.value["text"])) == ([1, 2, 3, 4], [*"34ab"])
    assert original.counter("n").value == 14


def test_a_transaction_that_spends_earlier_rights_is_left_out_with_the_edits_of_its_objects() -> None:
    copy = Document("old")
    copy.bounded_counter("seats").increment(5)
    copy.list("log").append("first")
    before = Document.load(copy.snapshot(), "reader")
    with copy.transaction():
        copy.bounded_counter("seats").decrement(2)
        copy.list("log").extend(["sold", Counter])
    copy.list("log").counter(2).increment()
    copy.list("log").extend(["erased", "last"])
    copy.list("log").insert(2, "between")
    del copy.list("log")[3:5]
    copy.bounded_counter("seats").increment(3)
    copy.bounded_counter("seats").decrement(1)  # these rights are its own in any history
    changes, left_out = rebased(before, copy)
    before.apply(changes)
    assert left_out == 2
    assert before.value["seats"] == 7
    assert before.value["log"][0] == "first" and sorted(before.value["log"][1:]) == ["between", "last"]


def test_the_padding_of_a_large_change_is_divided_into_changes_that_fit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.crdt.engine.rebase.PADDING_MAX", 4)
    old = Document("old")
    with old.transaction():
        for number in range(10):
            old.register(f"r{number}").set(number)
    (change,) = old.changes_since({})
    rebase = Rebase(Document("before"), "new", {"old": 0})
    rebase.skip(change)
    padding = rebase.pad(change)
    assert [part.count for part in padding] == [4, 4, 2]
    reader = Document("reader")
    reader.apply([Change.decode(part.encode()) for part in padding])
    assert dict(reader.clock) == {"new": 10} and reader.value == {}
