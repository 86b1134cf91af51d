"""A query of a model with validators is right or raises, on a node and on a client, whatever other versions store."""

from dataclasses import dataclass
from random import Random

import pytest

from gossamer import Client, ControlSocket, InvalidValue, Node
from gossamer.crdt import Document
from gossamer.crdt.mirror import mirror_table
from gossamer.crdt.tables import audit

ADVICE = r"`invalid\(\)`.*`strict=False`"


@dataclass
class OldUser:
    email: str
    age: int


@dataclass
class User(OldUser):
    def __post_init__(self):
        self.email = self.email.lower()
        if self.age < 0:
            raise ValueError("the age is negative")


@pytest.fixture
def node(tmp_path):
    with Node("host", data=tmp_path, listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket]) as node:
        yield node


@pytest.fixture
def client(node, tmp_path):
    with Client(data=tmp_path).blocking() as client:
        yield client


@pytest.mark.parametrize("seed", range(2))
def test_queries_agree_with_the_model_or_raise(node, client, seed, monkeypatch):
    monkeypatch.setattr(mirror_table, "LOGGED_MAX", 4)
    rng = Random(seed)
    old = node.table("users", OldUser)
    stored = {}
    by_email = "SELECT _id FROM users WHERE email = 'x' ORDER BY _id"
    for _ in range(25):
        for id in rng.sample("abcde", rng.choice([1, 1, 5])):
            if rng.random() < 0.2:
                old.pop(id, stored.pop(id, None))
            else:
                old[id] = stored[id] = OldUser(rng.choice("xxyyzzXZ"), rng.randrange(-1, 12))
        is_refused = any(user.age < 0 for user in stored.values())
        emails = {id: stored[id].email.lower() for id in sorted(stored)}
        xs = [id for id in emails if emails[id] == "x"]
        for place in (node, client):
            users = place.table("users", User, index="email")
            assert len(users) == len(stored)
            queries = [
                (lambda users=users: [*users.where(email="x")], xs),
                (lambda users=users: users.count({"email": "x"}), len(xs)),
                (lambda users=users: users.sum("age", {"email": "x"}), sum(stored[id].age for id in xs)),
                (lambda users=users: [*users.select(order="email", limit=2)], sorted(emails, key=emails.get)[:2]),
                (lambda place=place: len(place.sql("SELECT age FROM users")), len(stored)),
                (lambda place=place: [row["_id"] for row in place.sql(by_email)], xs),
            ]
            for query, expected in queries:
                if is_refused:
                    with pytest.raises(InvalidValue, match=ADVICE):
                        query()
                else:
                    assert query() == expected


def test_a_table_that_is_not_strict_counts_refused_records_but_does_not_return_them(node, client):
    node.table("users", OldUser).update({"a": OldUser("x", 1), "b": OldUser("x", -1)})
    for place in (node, client):
        assert [*place.table("users", User).invalid()] == ["b"]
        users = place.table("users", User, strict=False)
        assert ([*users.select()], users.count(), users.count({"email": "x"})) == (["a"], 2, 1)


def test_a_join_on_a_converted_field_uses_its_converted_values(node, client):
    node.table("users", OldUser).update({"a": OldUser("X", 1), "b": OldUser("x", 1)})
    client.table("users", User)
    assert client.sql("SELECT count(*) AS n FROM users AS one JOIN users AS other USING (email)") == [{"n": 4}]


def test_a_client_checks_only_the_records_that_have_changed(node, client, monkeypatch):
    users = node.table("users", User)
    users.update({str(age): User("x", age) for age in range(50)})
    assert client.table("users", User).count({"age": 1}) == 1
    checked = []
    monkeypatch.setattr(audit, "_disagreements", lambda _, plain: checked.append(plain) or frozenset())
    users["new"] = User("y", 1)
    assert [client.table("users", User).count({"age": 1}) for _ in range(2)] == [2, 2]
    assert checked == [{"email": "y", "age": 1}]


def test_records_count_again_once_their_validator_accepts_them():
    @dataclass
    class Member(OldUser):
        def __post_init__(self):
            if self.email not in known:
                raise LookupError(self.email)

    known = set()
    doc = Document("desk")
    doc.table("users", OldUser).update({id: OldUser(id, 1) for id in "abc"})
    members = doc.table("users", Member)
    for id in "abc":
        with pytest.raises(InvalidValue, match=f"LookupError: {id}"):
            members.sum("age")
        known.add(id)
    assert members.sum("age") == 3
