"""``gossamer table import`` keeps the ``unique=`` of a table."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pytest

from gossamer import Client
from gossamer.mesh.control.requests.table_file_requests import _Import
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_exports import LOCAL, serving
from tests.mesh.cli.test_table_files import Capture, folder  # noqa: F401 - a fixture


@dataclass
class User:
    email: str | None = None
    team: str = "red"
    seat: int | None = None


async def load(content: str, *words: str) -> int:
    Path("in.csv").write_text(content)  # noqa: ASYNC240
    return await gossamer("table", "import", "users", "in.csv", "--model", f"{__name__}:User", *words)


async def test_an_import_is_judged_by_its_outcome(capsys: Capture) -> None:
    async with serving() as node:
        users = node.table("users", User, unique=["email", ("team", "seat")], trash=True)
        users.update({"a": User("ann", "red", 1), "b": User("ben", "blue", 1)})
        before = dict(users)
        assert await load("email\ncat\nann\n") == 2
        assert (
            "row 3: email 'ann' must be unique in the table 'users', but the record 'a' has" in capsys.readouterr().err
        )
        assert await load("email\ncat\ndan\ncat\n", "--dry-run") == 2
        assert await load("id,team\nb,red\n", "--id", "id") == 2  # with the stored seat
        assert dict(users) == before
        assert await load("id,email\na,ben\nb,ann\n", "--id", "id") == 0
        assert await load("id,email\na,ann\n", "--id", "id", "--missing") == 0
        assert [user.email for user in users.values()] == ["ben", "ann"]
        del users["a"]
        users["c"] = User("ben")
        assert await load("id,seat\na,7\n", "--id", "id") == 2  # it would leave the trash with its address


async def test_options_replace_what_the_node_remembers() -> None:
    async with serving() as node:
        assert await load("team,seat\nred,1\nred,1\n", "--unique", "team,seat") == 2
        assert await load("email\nann\n", "--unique", "emial") == 2
        users = node.table("users", User, unique="email")
        assert await load("email\nann\nann\n", "--no-unique") == 0
        assert await load("email\nann\n") == 2
        assert len(users) == 2


async def test_a_stopped_directory_remembers_it(capsys: Capture) -> None:
    options = {key: value for key, value in LOCAL.items() if key != "data"}
    async with Client(data="data", node=options) as client:
        await client.table("users", User, unique="email").put("a", User("ann"))
    async with Client(data="data", node=options) as client:
        await client.table("users", User).put("b", User("ben"))
    assert await load("email\nann\n", "--data", "data") == 2
    assert "--no-unique" in capsys.readouterr().err
    assert await load("email\ncat\n", "--data", "data") == 0


async def test_a_value_that_is_taken_after_the_check_ends_the_import(monkeypatch: pytest.MonkeyPatch) -> None:
    write = _Import.write

    async def write_late(job: _Import) -> None:
        users["a"] = User("ann")
        await write(job)

    monkeypatch.setattr(_Import, "write", write_late)
    async with serving() as node:
        users = node.table("users", User, unique="email")
        assert await load("email\nann\n") == 1
        assert [*users] == ["a"]
