"""Tables on three replicas, with generated models in two versions. The oracle is a dict of dicts."""

from copy import deepcopy
from itertools import count
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Document
from tests.crdt.models import FIELDS, LIBRARIES, Item, model_with, send, sync

IDS = ["default", "x", "y"]
some = settings(max_examples=max(5, settings.default.max_examples // 5))  # each is a long program


class Replica:
    def __init__(self, actor, library, names, clock_ms=None):
        self.names = names
        self.model = model_with(library, names)
        self.doc = Document(actor, clock_ms)
        self.table = self.doc.table("t", self.model, index=names[:1])
        self.table.defaults({"default": self.model()})

    def fields(self, record):
        return {name: getattr(record, name) for name in self.names}

    def read(self):
        assert self.table.invalid() == {}
        assert list(self.table) == [id for id in IDS if id in self.table]
        records = {id: self.fields(record) for id, record in self.table.items()}
        indexed = self.names[0]
        for fields in records.values():
            equal = [id for id in records if records[id][indexed] == fields[indexed]]
            assert list(self.table.where(**{indexed: fields[indexed]})) == equal
        return records

    def write(self, rng, id, names, number):
        """Change these fields, by an edit or an assignment. Returns their new values."""
        fields = self.fields(self.table.get(id) or self.model())
        changed = {name: rng.choice(FIELDS[name].edits)(fields[name], number) for name in names}
        if id in self.table and rng.random() < 0.7:
            with self.table.edit(id) as record:
                for name, value in changed.items():
                    setattr(record, name, deepcopy(value))
        else:
            self.table[id] = self.model(**fields | changed)
        assert self.fields(self.table[id]) == fields | changed
        return changed


def replicas_of(rng):
    """The first has an older model, with fewer fields."""
    names = tuple(rng.sample(list(FIELDS), rng.randint(1, 4)))
    library = rng.choice(LIBRARIES)
    versions = [names[: rng.randint(1, len(names))], names, names]
    return [Replica(actor, library, version) for actor, version in zip(rng.sample("bdf", 3), versions, strict=True)]


@some
@given(st.randoms(use_true_random=True), st.booleans())
@example(Random(433650312), False)  # an assignment repeats the default of a list, from which another removes an item
@example(Random(520155887), False)  # a newcomer receives a removal from a default that was deleted since
def test_edits_of_different_fields_stay_and_deletes_and_writes_win(rng, by_snapshot):
    replicas = replicas_of(rng)
    names = replicas[-1].names
    initial = {name: FIELDS[name].default for name in names}
    expected = {"default": dict(initial)}
    numbers = count(1)
    for cut in range(4):
        for id in IDS:
            author = rng.choice(replicas)
            if id not in expected:
                if rng.random() < 0.6:
                    expected[id] = initial | author.write(rng, id, author.names[: rng.randrange(3)], next(numbers))
                continue
            for name in names:
                editor = rng.choice([replica for replica in replicas if name in replica.names])
                for _ in range(rng.randrange(3)):
                    expected[id] |= editor.write(rng, id, [name], next(numbers))
            if rng.random() < 0.2:
                del author.table[id]
                del expected[id]
        newcomer = Replica(f"{rng.choice('ag')}{cut}", "dataclasses", names)  # declares the default once more
        sync(newcomer.doc, *(replica.doc for replica in replicas), by_snapshot=by_snapshot)
        for replica in (*replicas, newcomer):
            assert replica.read() == {id: {name: expected[id][name] for name in replica.names} for id in expected}


@pytest.mark.parametrize(
    ("name", "emptied", "edited"),
    [
        ("tags", set(), {-1}),
        ("steps", [], [-1, -2]),
        ("note", "", "to do it"),
        ("votes", 0, 6),
        ("groups", {}, {"b": [0, 1]}),
        ("items", [], [Item("tea", 2, "cup")]),
    ],
)
def test_a_newcomer_does_not_repeat_a_removal_from_an_earlier_record_with_the_id(name, emptied, edited):
    server, newcomer = (Replica(actor, "dataclasses", ("title", name)) for actor in "sn")
    with server.table.edit("default") as record:
        setattr(record, name, emptied)
    del server.table["default"]
    older = model_with("dataclasses", ("title",))
    server.doc.table("t", older)["default"] = older()
    with server.table.edit("default") as record:
        setattr(record, name, deepcopy(edited))
    sync(server.doc, newcomer.doc)
    assert getattr(server.table["default"], name) == edited


@some
@given(st.randoms(use_true_random=True), st.booleans())
def test_records_are_whole_and_replicas_agree_whatever_is_concurrent(rng, by_snapshot):
    replicas = replicas_of(rng)
    for number in range(1, 40):
        replica, other = rng.sample(replicas, 2)
        id = rng.choice(IDS[:2])
        match rng.choices(["write", "send", "delete", "collect"], [12, 4, 1, 2])[0]:
            case "write":
                replica.write(rng, id, [rng.choice(replica.names)], number)
            case "send":
                send(other.doc, replica.doc, by_snapshot)
            case "delete":
                replica.table.pop(id, None)
            case "collect":
                replica.doc.collect_garbage()
        replica.read()
    sync(*(replica.doc for replica in replicas), by_snapshot=by_snapshot)
    old, new, twin = (replica.read() for replica in replicas)
    assert new == twin
    assert old == {id: {name: new[id][name] for name in replicas[0].names} for id in new}


@some
@given(st.randoms(use_true_random=True), st.sampled_from(["default", "added field", "plain value", "record"]))
def test_concurrent_first_edits_count_the_initial_value_once(rng, origin):
    names = ("title", "votes", "note", "tags", "steps", "items")
    library = rng.choice(LIBRARIES)
    ann, bob = (Replica(actor, library, names) for actor in rng.sample("ab", 2))
    id = "default" if origin == "default" else "x"
    if origin == "added field":
        older = model_with(library, names[:1])
        ann.doc.table("t", older)[id] = older()
    elif origin == "plain value":
        ann.doc.map("t")[id] = ann.doc.get("t")["default"]
    elif origin == "record":
        ann.table[id] = ann.model()
    by_snapshot = rng.random() < 0.5
    sync(ann.doc, bob.doc, by_snapshot=by_snapshot)

    with ann.table.edit(id) as record:
        record.title = "ann's"
        record.votes += 1
        record.note = "to really do"
        record.tags.remove(-1)
        record.steps.insert(1, 7)
        record.items[0].count = 2
    with bob.table.edit(id) as record:
        record.votes += 10
        record.note = "to do soon"
        record.tags.add(3)
        record.steps[2:] = [8]
        record.items[0].unit = "pot"
    sync(ann.doc, bob.doc, by_snapshot=by_snapshot)

    merged = ann.table[id]
    assert merged == bob.table[id]
    assert (merged.title, merged.votes, merged.note) == ("ann's", 16, "to really do soon")
    assert (merged.tags, merged.steps) == ({-2, 3}, [-1, 7, -2, 8])
    assert [(item.count, item.unit) for item in merged.items] == [(2, "pot")]
    assert ann.doc.get("t")[id]["votes"] == 16


@some
@given(st.randoms(use_true_random=True), st.booleans())
def test_the_later_of_two_creations_replaces_the_earlier(rng, by_snapshot):
    """As when a script that starts empty saves one id in each run."""
    names = ("title", "votes", "note", "steps", "items")
    server = Replica("server", "msgspec", names)
    for run in range(1, 4):
        script = Replica(f"{rng.choice('az')}{run}", "msgspec", names)
        script.doc.hlc.now = run * 1000
        expected = script.write(rng, "x", names, run)
        sync(server.doc, script.doc, by_snapshot=by_snapshot)
        assert server.read()["x"] == expected
    copy = Replica("copy", "msgspec", names)
    copy.doc.restore(server.doc.export())
    assert copy.read() == server.read()
    server.write(rng, "x", names, 9)


@some
@given(st.randoms(use_true_random=True), st.booleans())
def test_a_newcomer_adds_only_its_edit_to_whatever_a_default_has_become(rng, by_snapshot):
    names = ("title", "votes", "note", "tags", "steps")
    server = Replica("m", "msgspec", names)
    exports = [server.doc.export()]
    for number in range(1, 5):
        match rng.choice(["edit", "restore", "move", "create"]):
            case "edit":
                server.write(rng, "default", names, number)
            case "restore":
                server.doc.restore(rng.choice(exports))
            case "move":
                server = Replica(f"m{number}", "msgspec", names)
                server.doc.restore(exports[-1])
            case "create":
                del server.table["default"]
                server.write(rng, "default", names, number)
        exports.append(server.doc.export())
    before = server.table["default"]
    newcomer = Replica(rng.choice("az"), "msgspec", names)
    with newcomer.table.edit("default") as record:
        record.votes += 100
        record.note += "#"
        record.tags.add(100)
        record.steps.append(100)
    if rng.random() < 0.5:
        send(newcomer.doc, server.doc, by_snapshot)
    if not by_snapshot:  # at once: between a removal and its restore, the newcomer would repeat the removal
        newcomer.doc.apply(server.doc.changes_since({}))
    sync(server.doc, newcomer.doc, by_snapshot=by_snapshot)
    after = server.table["default"]
    assert (after.votes, after.tags) == (before.votes + 100, before.tags | {100})
    assert (sorted(after.note), sorted(after.steps)) == (sorted(before.note + "#"), sorted([*before.steps, 100]))
