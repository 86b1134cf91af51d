"""The commands of an administrator, with real nodes."""

from __future__ import annotations

import asyncio
import json

import pytest

from gossamer import Client, Node
from gossamer.mesh.trust.key_text import from_text
from tests.mesh.cli.nodes import Nodes, read_until, until


@pytest.mark.slow
def test_a_mesh_from_the_first_key_to_a_revocation(nodes: Nodes) -> None:
    key, new = str(nodes.folder / "admin.key"), str(nodes.folder / "new.key")
    spare = nodes.json("admin", "create", "--key", key, "--mesh", "home")["spare"]
    roles = {"office": "admin", "hall": "writer", "script": "reader"}
    lines = {name: nodes.run("invite", name, "--key", key, "--role", role).stdout for name, role in roles.items()}
    assert all(each.count("\n") == 1 for each in lines.values())
    nodes.start("office", "--invite", lines["office"], program=None)
    hall = nodes.start("hall", GOSSAMER_INVITE=lines["hall"])
    join = ("--join", nodes.ready["office"]["addresses"][0])
    rows = until(
        lambda: found if len(found := nodes.json("members", *join, "--invite", lines["script"])) == 2 else None
    )
    assert [(each["role"], bool(each["ends_ms"])) for each in rows] == [("writer", True), ("admin", False)]
    with Client(data=nodes.ready["office"]["data"]) as client:
        assert len(client.members()) == 2

    nodes.json("admin", "replace", "--spare", spare, "--key", new, "--data", "office")
    assert "was replaced" in nodes.run("revoke", "hall", "--key", key, "--data", "office").stderr
    assert "--unused" in nodes.run("revoke", "hal", "--key", new, "--data", "office").stderr
    nodes.json("revoke", "hall", "--key", new, "--data", "office")
    read_until(hall, "member.revoked")
    assert "another node" in nodes.run("revoke", "script", "--key", new, "--data", "hall").stderr
    assert "this node was revoked" in nodes.run("doctor", "--data", "hall").stdout
    assert [each["revoked"] for each in nodes.json("admin", "list")] == [True, False, False]
    assert "hall was revoked, so its data is out of date" in nodes.run("dump", "--data", "hall").stderr

    stored = b"".join(each.read_bytes() for each in (nodes.folder / "state").rglob("*") if each.is_file())
    texts = [("gossamer-admin-", each.read_text()) for each in nodes.folder.glob("*.key*")]
    for prefix, text in (*texts, *(("gossamer-invite-", each) for each in lines.values())):
        seed, (charter, *_) = from_text(prefix, text)
        assert charter in stored and seed not in stored and prefix.encode() not in stored


@pytest.mark.slow
def test_members_that_may_know_more_are_named_also_after_they_left_and_after_a_restart(nodes: Nodes) -> None:
    key, new = str(nodes.folder / "admin.key"), str(nodes.folder / "new.key")
    spare = nodes.json("admin", "create", "--key", key)["spare"]
    lines = {name: nodes.run("invite", name, "--key", key).stdout for name in ("office", "hall")}
    started = [nodes.start(name, "--invite", line, program=None) for name, line in lines.items()]
    until(lambda: len(nodes.json("members", "--data", "hall")) == 2)
    nodes.json("grant", "give", "hall", "--space", "s", "--key", key, "--data", "hall")  # waits for the disk
    started[0].terminate()
    started[0].wait()
    replace = "admin", "replace", "--spare", spare, "--key", new
    private = "namespace", "private", "hr", "--key", key
    for words in (replace, private):
        assert "unreachable: office" in nodes.run(*words, "--data", "hall").stderr
    started[1].kill()
    started[1].wait()
    nodes.start("hall", "--invite", lines["hall"], program=None)
    for words in (replace, private):
        assert "unreachable: office" in nodes.run(*words, "--data", "hall").stderr
    nodes.json("revoke", "office", "--key", key, "--data", "hall")  # the remedy that the error names
    nodes.json(*replace, "--data", "hall")


@pytest.mark.slow
async def test_revoking_the_last_holder_of_a_space_names_it(nodes: Nodes) -> None:
    key = str(nodes.folder / "admin.key")
    nodes.json("admin", "create", "--key", key)
    roles = {"office": "reader", "hall": "writer"}  # a reader keeps no copy
    lines = {name: nodes.run("invite", name, "--key", key, "--role", role).stdout for name, role in roles.items()}
    nodes.start("office", "--invite", lines["office"], program=None)
    local = {"listen": "127.0.0.1:0", "discovery": False, "bootstrap": nodes.ready["office"]["addresses"]}

    def is_listed() -> bool:
        spaces = nodes.json("status", "--data", "office").get("spaces", [])
        return any(holder["ready"] for space in spaces for holder in space["holders"])

    async with Node("hall", invite=lines["hall"].strip(), **local) as hall:
        hall.space("orders", replicas=1).counter("n").increment()
        await asyncio.to_thread(until, is_listed)
        done = await asyncio.to_thread(nodes.run, "revoke", "hall", "--key", key, "--data", "office")
    assert done.returncode == 0 and "lost: orders" in done.stderr


@pytest.mark.slow
def test_replicas_are_invited_and_revoked(nodes: Nodes) -> None:
    key = "--key", str(nodes.folder / "admin.key")
    at_office = *key, "--data", "office"
    nodes.json("admin", "create", *key)
    assert "1 to 256 replicas" in nodes.run("invite", "web", "--replicas", "0", *key).stderr
    line = nodes.json("invite", "web", "--replicas", "2", *key)
    nodes.start("office", "--invite", nodes.json("invite", "office", *key), program=None)
    join = "--join", nodes.ready["office"]["addresses"][0], "--invite", line
    started = [nodes.spawn("up", "--json", "--no-discovery", "--listen", "127.0.0.1:0", *join) for _ in range(2)]
    first, second = (json.loads(read_until(process, '"ready"')) for process in started)
    assert "2 of 2 replicas of web run" in nodes.run("doctor", "--data", "office").stdout
    assert "admits only" in nodes.run("members", *join).stderr
    assert "as web" in nodes.run("grant", "give", first["name"], "--space", "s", *at_office).stderr

    def revoked() -> set[str]:
        return {row["id"] for row in nodes.json("admin", "list", "--data", "office") if row["revoked"]}

    assert "revoke web --unused" in nodes.run("revoke", first["name"], *at_office).stderr
    nodes.json("revoke", "web", "--unused", *at_office)
    assert revoked() == {first["id"]}
    nodes.json("revoke", "web", *at_office)
    assert revoked() == {first["id"], second["id"]}
