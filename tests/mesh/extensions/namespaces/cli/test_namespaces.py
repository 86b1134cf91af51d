"""``gossamer namespace``, with real nodes."""

from __future__ import annotations

import pytest

from tests.mesh.cli.nodes import Nodes, until
from tests.mesh.cli.test_up import process


@pytest.mark.slow
def test_a_namespace_is_made_private(nodes: Nodes) -> None:
    key = ("--key", str(nodes.folder / "admin.key"))
    nodes.json("admin", "create", *key)
    lines = {name: nodes.run("invite", name, *key).stdout for name in ("office", "hall", "script")}
    nodes.start("office", "--invite", lines["office"], program=None)
    nodes.start("hall", "--invite", lines["hall"], program=None)
    office = ("--data", "office")
    script = ("--join", nodes.ready["office"]["addresses"][0], "--invite", lines["script"])
    nodes.json("put", "before", "public-value", "--space", "hr/main", "--data", "hall", "--confirm", "all")
    for name in ("office", "script"):
        nodes.json("grant", "give", name, "--namespace", "hr", *key, *office)
    assert "another name" in nodes.run("namespace", "private", "default", *key, *office).stderr
    rows = nodes.json("namespace", "private", "hr", *key, *office)
    assert rows == [{"namespace": "hr", "write": ["office", "script"], "read": []}]
    until(lambda: nodes.json("namespace", "list", "--data", "hall") == rows)

    nodes.json("put", "after", "private-value", "--space", "hr/main", *office, "--confirm", "all")
    (file := nodes.folder / "contract").write_text("private-value")
    ref = nodes.json("blob", "put", str(file), "--namespace", "hr", *script)["ref"]
    nodes.run("blob", "get", ref, "--namespace", "hr", "-o", str(copy := nodes.folder / "copy"), *office)
    assert copy.read_text() == "private-value"
    nodes.run("blob", "get", ref, "--namespace", "hr", "-o", str(remote := nodes.folder / "remote"), *script)
    assert remote.read_text() == "private-value"
    assert sorted(nodes.json("dump", "--space", "hr/main", *script)["value"]) == ["after", "before"]
    assert "--namespace hr" in nodes.run("get", "after", "--space", "hr/main", "--data", "hall").stderr
    (program := nodes.folder / "payroll.py").write_text(
        "from gossamer import Agent\nagent = Agent('payroll', namespace='hr', private=True)"
    )
    refused = process(nodes.home, "run", str(program), "alone", "--no-discovery", "--listen", "127.0.0.1:0")
    assert refused.returncode == 1 and refused.stderr.startswith("gossamer: the namespace 'hr' is not private")
    for name, has_it in (("office", True), ("hall", False)):
        files = (nodes.folder / nodes.ready[name]["data"]).rglob("*")
        assert any(b"private-value" in each.read_bytes() for each in files if each.is_file()) == has_it
