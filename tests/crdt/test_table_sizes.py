"""One write of a record has at most 1 MiB, and is refused before the work. Edits may grow a record beyond that."""

import tracemalloc
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Annotated, Any

import pytest

from gossamer.crdt import Change, ChangeTooLarge, Document, InvalidValue, Text
from gossamer.crdt.tables.change import RecordChange


@dataclass
class Post:
    text: str


@dataclass
class Forum:
    title: str = ""
    body: Annotated[str, Text] = ""
    lines: list[str] = field(default_factory=list)
    posts: list[Post] = field(default_factory=list)
    pages: dict[str, str] = field(default_factory=dict)
    extra: Any = None


def aliased(levels=10, width=10):
    """A value that repeats its parts, as YAML with aliases does."""
    value = ["x"] * width
    for _ in range(levels - 1):
        value = [value] * width
    return value


@contextmanager
def little_memory():
    tracemalloc.start()
    try:
        yield
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5 << 20


def edit_forum(forums, forum):
    with forums.edit("1") as edited:
        vars(edited).update(vars(forum))


FORUM_WRITES = {
    "assign": lambda forums, forum: forums.__setitem__("1", forum),
    "add": lambda forums, forum: forums.add(forum),
    "update": lambda forums, forum: forums.update({"2": forum}),
    "save": lambda forums, forum: forums.save("1", forum, base=Forum()),
    "edit": edit_forum,
    "defaults": lambda forums, forum: forums.defaults({"2": forum}),
}
OVERSIZED_FIELDS = {
    "title": lambda: "é" * 6_000_000,
    "body": lambda: "ab " * 2_000_000,
    "lines": lambda: ["x" * 100_000] * 1000,
    "posts": lambda: [Post("")] * 100_000,
    "extra": aliased,
}


@pytest.mark.parametrize("write", FORUM_WRITES)
@pytest.mark.parametrize("name", OVERSIZED_FIELDS)
def test_an_oversized_record_is_refused_before_it_is_converted(write, name):
    forums = Document("a").table("t", Forum)
    forums["1"] = Forum()
    forum = Forum(**{name: OVERSIZED_FIELDS[name]()})
    with little_memory(), pytest.raises(InvalidValue, match=rf"{name}.*: .* at most 1048576 bytes") as refusal:
        FORUM_WRITES[write](forums, forum)
    assert isinstance(refusal.value, ChangeTooLarge)
    assert dict(forums.items()) == {"1": Forum()}


def test_a_bulk_load_names_its_oversized_record():
    posts = Document("a").table("t", Post)
    records = {"small": Post(""), "large": Post("x" * 6_000_000)}
    with little_memory(), pytest.raises(InvalidValue, match=r"large\.text: .* at most 1048576 bytes"):
        posts.update(records)


GROWTHS = {
    "body": lambda forum, part: setattr(forum, "body", forum.body + part + "\n"),
    "lines": lambda forum, part: forum.lines.append(part),
    "posts": lambda forum, part: forum.posts.append(Post(part)),
    "pages": lambda forum, part: forum.pages.update({part[0]: part}),
}


def grown_forums(doc, name, trash=None):
    forums = doc.table("t", Forum, trash=trash)
    forums["1"] = Forum("grown")
    for letter in "abcdef":
        with forums.edit("1") as forum:
            GROWTHS[name](forum, letter * 200_000)
    return forums


@pytest.mark.parametrize("name", GROWTHS)
def test_the_write_that_emptied_a_grown_record_can_be_reverted(name):
    doc = Document("a")
    forums = grown_forums(doc, name)
    grown = forums["1"]
    forums.revert(forums.save("1", Forum(), base=grown))
    assert forums["1"] == grown


@pytest.mark.parametrize("trash", [False, True])
@pytest.mark.parametrize("name", GROWTHS)
def test_the_delete_of_a_grown_record_can_be_reverted_on_all_replicas(name, trash):
    replica = Document("b")
    doc = Document("a", on_change=lambda change: replica.apply([Change.decode(change.encode())]))
    forums = grown_forums(doc, name, trash)
    grown = forums["1"]
    deletion = RecordChange(id="1", old=grown, new=None, member=None, local=True)
    del forums["1"]
    forums.revert(deletion)
    assert forums["1"] == grown
    assert replica.table("t", Forum)["1"] == grown


def test_a_grown_record_can_be_saved_but_not_copied():
    forums = grown_forums(Document("a"), "lines")
    base = forums["1"]
    changed = deepcopy(base)
    changed.lines.append("more")
    forums.save("1", changed, base=base)
    assert forums["1"] == changed
    with pytest.raises(ChangeTooLarge, match="lines"):
        forums["copy"] = changed
