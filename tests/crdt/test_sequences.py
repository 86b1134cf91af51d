"""Texts and lists: what is special about them. The laws they share with all types are in test_laws."""

from __future__ import annotations

import random
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from gossamer.crdt import VALUE_BYTES_MAX, Change, ChangeTooLarge, Document, InvalidValue, Map, TypeClash
from gossamer.crdt.sequence.fugue import SPAN_MAX
from tests import inside
from tests.crdt.replicas import apart, meet
from tests.laws import require_same, require_sound, state
from tests.strategies import wire

some = settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])


ACTORS = ("ann", "bob", "cyd")


# -- one writer ---------------------------------------------------------------------------------------------------


@some
@given(st.randoms(use_true_random=False), st.integers(1, 60))
def test_a_text_is_a_str_to_its_only_writer(rng: random.Random, steps: int) -> None:
    doc, plain = Document("a"), ""
    text = doc.text("t")
    for _ in range(steps):
        at, letters = rng.randint(0, len(plain)), "".join(rng.choice("aé☃🙂") for _ in range(rng.randint(1, 5)))
        count = rng.randint(0, len(plain) - at)
        match rng.randrange(4):
            case 0 | 1:
                text.insert(at, letters)
                plain = plain[:at] + letters + plain[at:]
            case 2:
                text.delete(at, count) if at < len(plain) else text.delete(at, 0)
                plain = plain[:at] + plain[at + count :]
            case 3:
                text.replace(at, count, letters)
                plain = plain[:at] + letters + plain[at + count :]
        assert (str(text), len(text)) == (plain, len(plain))
    require_sound(doc)
    twin = Document.load(doc.snapshot(), actor="b")
    assert twin.text("t").value == plain
    require_sound(twin)


@some
@given(st.randoms(use_true_random=False), st.integers(1, 60))
def test_a_list_is_a_list_to_its_only_writer(rng: random.Random, steps: int) -> None:
    doc, plain = Document("a"), list[Any]()
    values = doc.list("l")
    for step in range(steps):
        at, other = rng.randint(-2, len(plain) + 2), rng.randint(-len(plain), len(plain))
        match rng.randrange(6):
            case 0 | 1:
                values.insert(at, step)
                plain.insert(at, step)
            case 2:
                values.extend([step, None])
                plain.extend([step, None])
            case 3 if plain:
                assert values.pop(at % len(plain)) == plain.pop(at % len(plain))
            case 4 if plain:
                values.move(at % len(plain), other)
                plain.insert(other, plain.pop(at % len(plain)))
            case 5 if plain:
                values[at % len(plain)] = "new"
                plain[at % len(plain)] = "new"
        assert (values.value, len(values), list(values)) == (plain, len(plain), plain)
        assert [values[each] for each in range(-len(plain), len(plain))] == plain + plain
    require_sound(doc)
    assert Document.load(doc.snapshot(), actor="b").list("l").value == plain


def test_slices_read_and_remove() -> None:
    (doc,) = apart("a")
    text, values = doc.text("t"), doc.list("l")
    text.append("0123456789")
    values.extend(list(range(10)))
    assert (text[2:4], text[-1], text[::3], values[2:4], values[-1]) == ("23", "9", "0369", [2, 3], 9)
    del text[1:3], text[-1], values[::2]
    assert (str(text), values.value) == ("0345678", [1, 3, 5, 7, 9])
    assert "345" in text and 7 in values and 2 not in values


@given(edits=st.lists(st.tuples(st.integers(0, 30), st.text(max_size=4)), max_size=8), part=st.slices(20))
def test_a_text_is_indexed_as_a_str_is(edits: list[tuple[int, str]], part: slice) -> None:
    text = Document("a").text("t")
    for at, letters in edits:
        at %= len(text) + 1
        text.replace(at, min(len(text) - at, at % 2), letters)
    plain = text.value
    assert text[part] == plain[part]
    assert [text[at] for at in range(-len(plain), len(plain))] == list(plain + plain)
    for beyond in (len(plain), -len(plain) - 1):
        with pytest.raises(IndexError):
            text[beyond]


def test_a_replacement_counts_from_the_end_as_a_removal_does() -> None:
    """What was put in was counted from the end that the removal had left."""
    (doc,) = apart("a")
    text = doc.text("t")
    text.append("hello")
    text.replace(-3, 2, "y ")
    assert str(text) == "hey o"
    text.replace(-1, 1, "you")
    assert str(text) == "hey you"


def test_a_value_is_looked_for_beside_objects_larger_than_any_value() -> None:
    (doc,) = apart("a")
    values = doc.list("l")
    large = values.append(Map)
    for key in "ab":
        large[key] = key * (VALUE_BYTES_MAX - 10)
    values.append(Map)["x"] = 1
    assert {"x": 1} in values and 7 not in values


def test_what_is_out_of_range_is_refused() -> None:
    (doc,) = apart("a")
    text, values = doc.text("t"), doc.list("l")
    text.insert(0, "abc")
    values.append(1)
    clock = doc.clock
    for wrong in (
        lambda: text.insert(4, "x"), lambda: text.insert(-4, "x"), lambda: text.delete(1, 3), lambda: text.delete(-4),
        lambda: text.delete(0, -1), lambda: values[1], lambda: values.__delitem__(1), lambda: values.move(1, 0),
        lambda: values.pop(3), lambda: text.cursor(4), lambda: values.__setitem__(-2, 0), lambda: text.delete(3),
        lambda: text.replace(-4, 1, "x"), lambda: text.replace(2, 2, "x"),
    ):  # fmt: skip
        with pytest.raises(IndexError):
            wrong()  # type: ignore[no-untyped-call]
    for bad in ("\ud800", 7, None, b"x"):
        for write in (partial(text.insert, 0), partial(text.replace, 0, 1), text.edit):
            with pytest.raises(InvalidValue), doc.transaction():
                with suppress(InvalidValue):  # whoever goes on has lost nothing either
                    write(bad)
                assert str(text) == "abc"
                write(bad)
    with pytest.raises(InvalidValue):
        values.append(float("nan"))
    with pytest.raises(TypeClash):
        doc.list("t")
    text.insert(1, "")
    values.extend([])
    values.move(0, 0)
    assert doc.clock == clock


def test_an_insertion_of_any_length_is_one_operation_or_a_few() -> None:
    (doc,) = apart("a")
    doc.text("t").append("x")
    assert dict(doc.clock) == {"a": 1}
    doc.text("t").append("yz" * 100)
    assert dict(doc.clock) == {"a": 2}  # operations are counted, not letters
    doc.text("t").insert(1, "é" * 300_000)
    assert dict(doc.clock) == {"a": 7}
    assert doc.text("t").value == "x" + "é" * 300_000 + "yz" * 100
    assert len(doc.changes_since({})) == 3
    with pytest.raises(ChangeTooLarge):
        doc.text("t").append("x" * (1 << 20))
    doc.list("l").extend(["x" * 1000] * 600)
    assert len(doc.list("l")) == 600
    require_sound(doc)


def test_a_long_run_is_cut_into_spans_and_one_in_a_snapshot() -> None:
    (doc,) = apart("a")
    for _ in range(SPAN_MAX * 3):
        doc.text("t").append("x")
    assert len(list(doc.find(("t",), inside.store(doc.text("t"))).spans)) == 3
    assert len(doc.snapshot()) < SPAN_MAX * 3 + 60
    twin = Document.load(doc.snapshot(), actor="b")
    assert state(twin) == state(doc)


def test_a_transaction_that_fails_leaves_no_trace() -> None:
    a, b = apart("a", "b")
    a.text("t").append("hello")
    a.list("l").extend([1, 2, 3])
    b.apply(a.changes_since({}))
    b.text("t").insert(5, "!")
    meet(a, b)
    before = state(a)
    with pytest.raises(ZeroDivisionError), a.transaction():
        a.text("t").insert(2, "XX")
        a.text("t").insert(3, "Y")
        a.text("t").delete(1, 5)
        a.text("t").append("?")
        a.list("l").move(0, 2)
        a.list("l").move(2, 1)
        a.list("l").pop(0)
        a.list("l").move(0, 1)
        a.list("l").append(4)
        a.text("new").append("z")
        a.delete("t")
        a.text("t").append("again")
        raise ZeroDivisionError
    assert state(a) == before
    require_sound(a)
    a.text("t").insert(3, "-")
    meet(a, b)
    assert b.value == {"t": "hel-lo!", "l": [1, 2, 3]}


# -- several writers --------------------------------------------------------------------------------------------------


@some
@given(
    st.lists(
        st.tuples(st.sampled_from(("forwards", "backwards", "at once")), st.integers(1, 6)), min_size=3, max_size=3
    ),
    st.integers(0, 4),
    st.booleans(),
)
@example([("backwards", 3), ("forwards", 3), ("backwards", 2)], 2, True)
def test_what_several_type_at_one_place_is_never_mixed(runs: list[Any], at: int, gone: bool) -> None:
    docs = apart(*ACTORS)
    docs[0].text("t").append("....")
    if gone:
        docs[0].text("t").delete(max(0, at - 1))
        at = max(0, at - 1)
    meet(*docs)
    at = min(at, len(docs[0].text("t")))
    for doc, letter, (how, size) in zip(docs, "abc", runs, strict=True):
        for typed in range(size):
            doc.text("t").insert(at + (typed if how == "forwards" else 0), letter * (size if how == "at once" else 1))
            if how == "at once":
                break
    meet(*docs)
    shown = str(docs[0].text("t"))
    for letter, (_, size) in zip("abc", runs, strict=True):
        assert letter * size in shown
    for doc in docs:
        require_sound(doc)


@pytest.mark.parametrize("first", [2, 1])
def test_what_hangs_beside_a_hidden_run_is_kept(first: int) -> None:
    """Found by breaking the code on purpose: no law had met it."""
    a, b = apart("a", "b")
    a.text("t").append("xay")
    meet(a, b)
    a.text("t").insert(3, "b")
    b.text("t").insert(3, "c")
    meet(a, b)
    a.text("t").insert(1, "-")
    for at in (4, 3) if first == 2 else (0, 2):
        a.text("t").delete(at)
        require_sound(a)
    meet(a, b)
    require_sound(b)
    assert str(b.text("t")) == ("x-ac" if first == 2 else "-abc")


def test_concurrent_moves_leave_one_copy_and_a_removal_none() -> None:
    a, b = apart("a", "b")
    a.list("l").extend(["x", 1, 2, 3])
    meet(a, b)
    a.list("l").move(0, 1)
    b.list("l").move(0, 3)
    meet(a, b)
    assert a.list("l").value == [1, 2, 3, "x"]  # "b" sorts after "a"
    a.list("l").move(3, 0)
    meet(a, b)
    assert b.list("l").value == ["x", 1, 2, 3]  # a move beats those it saw
    a.list("l").move(0, 3)
    del b.list("l")[0]
    meet(a, b)
    assert a.list("l").value == [1, 2, 3]
    for doc in (a, b, Document.load(a.snapshot(), actor="c")):
        require_sound(doc)


def test_an_edit_survives_a_concurrent_delete_with_only_what_it_wrote() -> None:
    a, b = apart("a", "b")
    a.map("m").text("t").append("old")
    a.map("m").list("l").extend([1, 2])
    meet(a, b)
    a.delete("m")
    b.map("m").text("t").insert(3, " new")
    b.map("m").list("l").move(0, 1)
    b.map("m").list("l").append(3)
    meet(a, b)
    assert a.value == {"m": {"t": " new", "l": [3]}}
    del a.map("m").list("l")[0]
    a.map("m").text("t").delete(0, 4)
    assert a.value == {}
    meet(a, b)
    b.map("m").text("t").append("again")
    meet(a, b)
    assert a.value == {"m": {"t": "again"}}


def test_a_cursor_stays_with_its_neighbour() -> None:
    a, b = apart("a", "b")
    a.text("t").append("hello world")
    a.list("l").extend([0, 1, 2])
    meet(a, b)
    caret, end, item = b.text("t").cursor(6), b.text("t").cursor(11), b.list("l").cursor(1)
    a.text("t").insert(0, "oh, ")
    a.text("t").delete(4, 5)
    a.list("l").move(1, 0)
    meet(a, b)
    assert str(b.text("t")) == "oh,  world"
    assert (caret.index, end.index, item.index) == (5, 10, 0)
    a.text("t").delete(3, 4)
    meet(a, b)
    assert (str(b.text("t")), caret.index) == ("oh,rld", 3)  # its neighbour is gone: where it was
    assert item.name == ("a", 2, 1)


@pytest.mark.parametrize("kind", ["text", "list"])
@pytest.mark.parametrize("seed", range(4))
def test_a_long_session_in_narrow_nodes(kind: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Trees as deep as a book's, with little text: everything that is rare in one of the usual width happens here."""
    monkeypatch.setattr("gossamer.crdt.sequence.spans.NODE_MAX", 4)
    monkeypatch.setattr("gossamer.crdt.sequence.spans.NODE_LOADED", 2)
    monkeypatch.setattr("gossamer.crdt.sequence.leaf_index.BLOCK_MAX", 3)
    for module in ("edits", "fugue"):
        monkeypatch.setattr(f"gossamer.crdt.sequence.{module}.SPAN_MAX", 3)
    rng, docs = random.Random(seed), apart(*ACTORS)
    carets, made = dict.fromkeys(ACTORS, 0), list[Change]()
    for doc in docs:
        doc.on_change = made.append
    for turn in range(600):
        doc = rng.choice(docs)
        handle: Any = doc.text("k") if kind == "text" else doc.list("k")
        size = len(handle)
        at = carets[doc.actor] = min(size, carets[doc.actor] if rng.random() < 0.7 else rng.randint(0, size))
        match rng.randrange(8):
            case 0 | 1 if size:
                count = min(rng.randint(1, 6), size)
                start = max(0, min(at, size - count))
                del handle[start : start + count]
            case 2 if size > 1 and kind == "list":
                handle.move(rng.randrange(size), rng.randrange(size))
            case 3:
                seen = rng.choice(docs).clock
                doc.apply([each for each in made if each.last <= seen.get(each.actor)])
            case 4 if turn % 40 == 0:
                doc.join(rng.choice(docs).snapshot())
            case _:
                letters = "abcdef"[: rng.randint(1, 4)]
                if kind == "text":
                    handle.insert(at, letters)
                    carets[doc.actor] += len(letters)
                else:
                    handle.insert(at, turn)
                    carets[doc.actor] += 1
        if turn % 100 == 0:
            require_sound(doc)
    first = docs[0]
    for doc in docs[1:]:
        first.join(doc.snapshot())
    for doc in docs[1:]:
        doc.join(first.snapshot())
    loaded = Document.load(first.snapshot(), actor="z")
    for doc in (*docs, loaded):
        require_sound(doc)
    require_same([*docs, loaded])


def test_a_removal_in_a_transaction_that_named_others_in_another_order_can_be_read() -> None:
    """Ranges go by reference; a transaction may have named the later actor first (found by the law of growth)."""
    ann, bob, cyd = Document("ann"), Document("bob"), Document("cyd")
    bob.text("t").append("bob")
    cyd.apply(bob.changes_since({}))
    cyd.text("t").append("cyd")
    ann.apply(cyd.changes_since({}))
    with ann.transaction():
        ann.text("t").delete(5)  # cyd's comes first
        ann.text("t").delete(1, 3)
    fresh = Document("dan")
    fresh.apply(wire(ann.changes_since({})))
    assert fresh.value == ann.value == {"t": "by"}
