"""``gossamer grant`` and ``gossamer audit``, with real nodes."""

from __future__ import annotations

import json
import shlex
from hashlib import sha256

import pytest

from tests.mesh.cli.nodes import Nodes, until


@pytest.mark.slow
def test_a_denial_a_grant_and_their_proof(nodes: Nodes) -> None:
    key = str(nodes.folder / "admin.key")
    nodes.json("admin", "create", "--key", key)
    for name, role in {"office": "admin", "küche": "reader"}.items():
        nodes.start(name, "--invite", nodes.json("invite", name, "--key", key, "--role", role), program=None)
    here = ("--data", nodes.ready["küche"]["data"])
    denied = nodes.run("put", "a", "1", *here).stderr
    remedy = shlex.split(denied.rpartition("gossamer ")[2].replace("FILE", key))
    assert len(nodes.json(*remedy, "--topic", "lamps.*", *here)) == 2
    nodes.json("put", "a", "1", *here)
    nodes.json("grant", "withdraw", "küche", "--topic", "lamps.*", "--key", key, *here)
    assert nodes.json("grant", "list", *here) == [
        {"name": "küche", "kind": "space", "pattern": "main", "access": "write"}
    ]
    assert "--topic lamps.a" in nodes.run("publish", "lamps.a", "1", *here).stderr
    events = [each["event"] for each in nodes.json("audit", "show", *here)]
    assert events[-5:] == ["access.denied", "right.granted", "right.granted", "right.withdrawn", "access.denied"]
    until(lambda: nodes.json("audit", "verify", *here)["witnesses"].get("office"))

    nodes.run("leave", *here)
    assert [*nodes.json("audit", "verify", *here)["witnesses"]] == ["office"]
    text, file = nodes.run("audit", "export", *here).stdout, nodes.folder / "export"
    for entry in map(json.loads, text.splitlines()[1:]):  # as the manual describes it
        content = [entry[each] for each in ("seq", "at_ms", "event", "fields")]
        digest = sha256(json.dumps(content, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode())
        assert sha256(bytes.fromhex(entry["previous"]) + digest.digest()).hexdigest() == entry["hash"]
    file.write_text(text + "\n", encoding="utf-16", newline="\r\n")
    assert [*nodes.json("audit", "verify", str(file))["witnesses"]] == ["office"]
    file.write_text(text.replace("right.withdrawn", "right.granted"), encoding="utf-8-sig")
    failed = nodes.run("audit", "verify", str(file))
    assert (failed.returncode, failed.stdout) == (1, f"entry {len(events) - 1} was altered\n")


@pytest.mark.slow
def test_a_stopped_node_is_found_by_its_name_in_any_mesh(nodes: Nodes) -> None:
    nodes.start("office", "--mesh", "shop", "--audit", program=None)
    nodes.run("leave", "--data", "office")
    assert nodes.json("audit", "verify", "--data", "office")["ok"]


@pytest.mark.slow
def test_a_client_that_is_revoked_during_a_command_learns_the_cause(nodes: Nodes) -> None:
    key = str(nodes.folder / "admin.key")
    nodes.json("admin", "create", "--key", key)
    office, desk = (nodes.json("invite", each, "--key", key) for each in ("office", "desk"))
    nodes.start("office", "--invite", office, program=None)
    ended = nodes.run("revoke", "desk", "--key", key, "--join", nodes.ready["office"]["addresses"][0], "--invite", desk)
    assert "invitation was revoked" in ended.stderr


@pytest.mark.slow
def test_a_command_says_that_its_only_member_is_revoked(nodes: Nodes) -> None:
    key = str(nodes.folder / "admin.key")
    nodes.json("admin", "create", "--key", key)
    office, hall, desk = (nodes.json("invite", each, "--key", key) for each in ("office", "hall", "desk"))
    nodes.start("office", "--invite", office, program=None)
    nodes.start("hall", "--invite", hall, program=None)
    at_hall = ("--join", nodes.ready["hall"]["addresses"][0], "--invite", desk)
    assert nodes.run("members", *at_hall).stderr == ""
    nodes.json("revoke", "hall", "--key", key, "--data", nodes.ready["hall"]["data"])
    until(lambda: "this member was revoked" in nodes.run("members", *at_hall).stderr)


def test_the_log_of_one_node_is_not_read_through_any_of_several(nodes: Nodes) -> None:
    refused = nodes.run("audit", "show", "--join", "127.0.0.1:1", "--join", "127.0.0.1:2")
    assert refused.returncode == 2 and "own log" in refused.stderr
