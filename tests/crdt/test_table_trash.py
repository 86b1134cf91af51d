"""The trash of a table. The oracle is a second run with the same edits and no delete."""

import itertools
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Annotated

import pytest

from gossamer import Counter, FieldChange, InvalidValue, RecordChange, Text
from gossamer.crdt import Document
from gossamer.crdt.tables.trash import enable_trash

SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(4, 200))]
START = datetime(2027, 1, 1, tzinfo=UTC)


@dataclass
class Step:
    id: str
    done: bool


@dataclass
class Issue:
    title: str
    body: Annotated[str, Text]
    labels: set[str]
    votes: Annotated[int, Counter]
    steps: list[Step]
    notes: list[str]
    reviews: dict[str, Step]


def issue(title="Export") -> Issue:
    return Issue(title, "The export fails.", {"bug"}, 3, [Step("a", False)], [], {title: Step("r", False)})


def edit(table, id: str, rng: Random) -> None:
    word = f"w{rng.randrange(9999)}"
    with table.edit(id) as record:
        match rng.randrange(9):
            case 0:
                record.title = word
            case 1:
                record.body = record.body.replace("export", f"{word} export")
            case 2:
                record.labels ^= {rng.choice(["bug", "ui"])}
            case 3:
                record.votes += 1
            case 4:
                record.steps[0].done ^= True
            case 5:
                record.notes.append(word)
            case 6:
                record.reviews[word] = Step(word, False)
            case 7:
                record.reviews.clear()
            case 8:
                for review in record.reviews.values():
                    review.done ^= True


class Replicas:
    def __init__(self) -> None:
        self.now_ms = int(START.timestamp() * 1000)
        self.docs = [Document(name, clock_ms=lambda: self.now_ms) for name in ("office", "desk", "tablet")]
        self.tables = [doc.table("issues", Issue, index="title", trash=True) for doc in self.docs]

    def sync(self, count: int = 3) -> None:
        for one, other in [*itertools.permutations(self.docs[:count], 2)] * 2:
            one.apply(other.changes_since(one.clock))
        self.now_ms += 1000


@pytest.fixture
def replicas() -> Replicas:
    replicas = Replicas()
    replicas.tables[0]["1"] = issue()
    replicas.sync()
    return replicas


def run(seed: int, origin: str, recovery: str | None):
    rng = Random(seed)
    replicas = Replicas()
    office, desk, tablet = replicas.tables
    records = {id: issue() for id in "abc"}
    if origin == "default":
        office.defaults(records)
        tablet.defaults(records)
    else:
        office.update(records)
    replicas.now_ms += 1000
    if "rival" in origin:
        tablet.update(records)
    replicas.sync(2 if origin == "unseen rival" else 3)
    for _ in range(3):
        for _ in range(8):
            edit(rng.choice([office, tablet]), rng.choice("abc"), rng)
            replicas.now_ms += 1000
        replicas.sync(2)
        export = replicas.docs[0].export()
        deleting, undeleting = (rng.choice([[office], [desk], [office, desk]]) for _ in range(2))
        for table in deleting if recovery else ():
            table.clear()
            assert not table
        replicas.sync(2)
        if recovery == "restore":
            replicas.docs[0].restore(export)
        replicas.sync(rng.choice([2, 3]))
        for table in undeleting if recovery == "undelete" else ():
            for id in table.deleted():
                table.undelete(id)
        replicas.sync()
    assert dict(office) == dict(desk) == dict(tablet)
    return dict(office), [office.changed(id) for id in records]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("origin", ["created", "default", "rival", "unseen rival"])
def test_an_undone_delete_leaves_the_records_and_authors_of_a_run_without_it(seed, origin):
    assert run(seed, origin, "restore" if seed % 2 else "undelete") == run(seed, origin, None)


@pytest.mark.parametrize(
    "delete",
    [
        lambda table: table.__delitem__("1"),
        lambda table: table.pop("1"),
        lambda table: table.clear(),
        lambda table: table.revert(RecordChange(id="1", old=None, new=issue(), member=None, local=True)),
    ],
    ids=["del", "pop", "clear", "revert"],
)
def test_each_delete_hides_the_record_until_it_is_reverted(replicas, delete):
    office, desk, _ = replicas.tables
    delete(office)
    with desk.edit("1") as edited:
        edited.title = "Import"
    replicas.sync()
    assert desk.deleted() == {"1": FieldChange("office", START + timedelta(seconds=1))}
    assert not any([len(desk), "1" in desk, desk.where(title="Import"), desk.sum("votes"), desk.invalid()])
    assert "fails" not in replicas.docs[1].export()
    assert desk.revert(RecordChange(id="1", old=issue(), new=None, member=None, local=False)).new == edited
    assert not desk.deleted()


@pytest.mark.parametrize("how", ["trash=False", "expire", "emptied restore", "empty_trash"])
@pytest.mark.parametrize("undeletes", [False, True])
def test_a_concurrent_delete_for_good_wins(replicas, how, undeletes):
    office, desk, _ = replicas.tables
    del desk["1"]
    if undeletes:
        desk.undelete("1")
    match how:
        case "trash=False":
            del replicas.docs[0].table("issues", Issue, trash=False)["1"]
        case "expire":
            office.expire(before="2")
        case "emptied restore":
            replicas.docs[0].restore(Document("empty").export())
            assert office.empty_trash() == 1
        case "empty_trash":
            del office["1"]
            assert office.empty_trash() == 1
    replicas.sync()
    assert "1" not in desk
    assert not desk.deleted()
    with pytest.raises(KeyError):
        desk.undelete("1")


@pytest.mark.parametrize("writer", [0, 1])
@pytest.mark.parametrize("meanwhile", ["nothing", "delete", "undelete"])
def test_a_new_record_under_a_trashed_id_has_nothing_of_the_old_one(replicas, writer, meanwhile):
    table = replicas.tables[writer]
    tablet = replicas.tables[2]
    if meanwhile != "nothing":
        del tablet["1"]
    if meanwhile == "undelete":
        tablet.undelete("1")
    del table["1"]
    table["1"] = issue("New")
    replicas.sync()
    assert tablet["1"] == issue("New")
    assert not tablet.deleted()
    del tablet["1"]
    tablet.undelete("1")
    assert tablet["1"] == issue("New")


def test_empty_trash_spares_later_deletes_and_undeleted_records(replicas):
    office = replicas.tables[0]
    office.update({"2": issue(), "3": issue()})
    del office["1"], office["2"]
    office.undelete("2")
    replicas.sync()
    del office["3"]
    for wrong in (datetime(2030, 1, 1), "2030"):
        with pytest.raises(InvalidValue, match="time zone"):
            office.empty_trash(before=wrong)
    assert office.empty_trash(before=office.deleted()["3"].time) == 1
    assert (list(office), list(office.deleted())) == (["2"], ["3"])
    for id in ("1", "2", "unknown"):
        with pytest.raises(KeyError):
            office.undelete(id)


def test_restoring_a_fresh_export_keeps_the_trash(replicas):
    doc = replicas.docs[0]
    replicas.tables[0].clear()
    digest = doc.digest()
    doc.restore(doc.export())
    assert doc.digest() == digest


def test_records_without_content_from_plain_maps_and_with_many_parts_come_back():
    @dataclass
    class Lists:
        lists: dict[str, list[int]] = field(default_factory=dict)

    doc = Document("office")
    table = doc.table("lists", Lists, trash=True)
    records = {"empty": Lists(), "many": Lists({str(number): [] for number in range(1000)})}
    table.update(records)
    doc.map("lists")["plain"] = {"lists": {"a": [1]}}
    table.clear()
    assert not table
    for id in table.deleted():
        table.undelete(id)
    assert dict(table) == records | {"plain": Lists({"a": [1]})}


@pytest.mark.parametrize("ids", [[], ["a"]])
def test_an_export_has_the_option(ids):
    source, target = Document("source"), Document("target")
    source.table("issues", Issue, trash=True).update({id: issue() for id in ids})
    enable_trash(source, "issues")
    target.restore(source.export())
    issues = target.table("issues", Issue)
    issues["b"] = issue()
    del issues["b"]
    assert (list(issues), list(issues.deleted())) == (ids, ["b"])
