"""One test a cause: a user whose nodes do not find each other is told why, and what to do."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer.mesh.core.diagnosis import OUTCOMES, Finding, diagnose
from gossamer.transport.base import DialFault
from gossamer.transport.discovery.bootstrap import Bootstrap
from gossamer.transport.errors import HandshakeError

ME = {"id": "me", "name": "ann", "state": "alive"}
BOB = {"id": "bob-id", "name": "bob", "state": "alive"}
QUIET = {
    "kind": "source", "source": "scout", "sent": 8, "errors": {}, "interfaces": ["10.0.0.1 (eth0)"], "own": 8
}  # fmt: skip


def candidate(outcome: str, **more: Any) -> dict[str, Any]:
    address = {"address": "10.0.0.2:17470", "outcome": outcome, "detail": ""}
    return {"kind": "candidate", "node": None, "linked": False, "addresses": [address]} | more


def bad(*explained: dict[str, Any], members: tuple[dict[str, Any], ...] = (ME,), **status: Any) -> list[Finding]:
    return [each for each in diagnose({"id": "me", **status}, members, explained) if each.level == "bad"]


def test_all_is_well() -> None:
    findings = diagnose({"id": "me"}, (ME, BOB), [QUIET, candidate("linked", linked=True)])
    assert [(each.level, each.text) for each in findings] == [("ok", "1 other member is alive: bob")]


@pytest.mark.parametrize(
    ("row", "words", "remedy"),
    [
        (QUIET | {"errors": {"eth0": "Network is unreachable"}}, "cannot be sent", "--join"),
        (QUIET, "asked 8 times by multicast on 10.0.0.1 (eth0); no node answered", "--join"),
        (QUIET | {"own": 0}, "even its own queries did not loop back", "--join"),
        (QUIET | {"bad_signature": 3}, "3 announcements with this mesh's name had another secret", "secret file"),
        (QUIET | {"other_mesh": 3}, "meshes with other names", "--mesh"),
        (QUIET | {"other_version": 1}, "another protocol version", "upgrade"),
        (QUIET | {"not_loopback": 1}, "limited to this machine", "--secret-file"),
        (QUIET | {"interfaces": []}, "no usable network interface", "--join"),
        ({"kind": "source", "source": "bootstrap", **Bootstrap(()).explain()}, "discovery is off", "--join"),
        (candidate("refused"), "nothing listens on that port", "check that the node is running"),
        (candidate("timeout"), "no answer", "firewall"),
        (candidate("unreachable"), "its firewall rejects", "awake"),
        (candidate("unreachable", node="new", sources=["mdns"]), "a firewall blocks", "open that TCP port"),
        (candidate("timeout", node="new", sources=["known", "scout"]), "a firewall blocks", "open that TCP port"),
        (candidate("timeout", node="old", sources=["known"]), "probably asleep", "wake it"),
        (QUIET | {"filtered": ["eth0"]}, "this machine's firewall drops incoming multicast on eth0", "UDP 17471"),
        (candidate("wrong-secret"), "another secret", "secret file"),
        (candidate("wrong-version"), "another version", "upgrade"),
        (candidate("linked", denied=True), "injected partition", "--chaos"),
        ({"kind": "refused", "address": "10.0.0.9:4", "reason": "wrong-secret"}, "10.0.0.9: it has another", "secret"),
    ],
)
def test_a_cause_is_named_with_its_remedy(row: dict[str, Any], words: str, remedy: str) -> None:
    found = [each for each in bad(row) if words in each.text]
    assert found, bad(row)
    assert remedy in found[0].remedy


@pytest.mark.parametrize("outcome", ["timeout", "unreachable"])
def test_a_laptop_that_sleeps_is_not_blamed_on_a_firewall(outcome: str) -> None:
    findings = bad(QUIET, candidate(outcome, node="bob-id", sources=["scout"]), members=(ME, BOB | {"state": "down"}))
    assert "asleep" in findings[-1].text
    assert "firewall" not in str(findings)


@pytest.mark.parametrize(
    "rows", [[QUIET | {"filtered": ["eth0"]}], [QUIET, {"kind": "source", "source": "mdns", "hints": 1}]]
)
def test_the_network_is_not_blamed_if_the_firewall_drops_multicast_or_mdns_works(rows: list[dict[str, Any]]) -> None:
    assert "the network drops" not in str(bad(*rows))


def test_a_firewall_on_another_interface_is_not_the_cause() -> None:
    _, cause = bad(QUIET | {"filtered": ["docker0"]})
    assert "no node answered" in cause.text


@pytest.mark.parametrize("row", [QUIET | {"errors": {"10.0.0.1 (en0)": "No route to host"}}, candidate("unreachable")])
def test_on_macos_a_missing_route_names_the_permission_first(row: dict[str, Any]) -> None:
    macos = {"kind": "network-permission"}
    assert "Local Network" in bad(row, macos)[1].text
    assert "Local Network" not in str([bad(row), bad(QUIET, macos), bad(row, macos, members=(ME, BOB))])


@pytest.mark.parametrize("has_secret_file", [False, True])
def test_loopback_only_is_the_first_thing_said(has_secret_file: bool) -> None:
    remedy = bad(loopback_only=True, has_secret_file=has_secret_file)[0].remedy
    assert "this machine only" in remedy and "--listen" in remedy
    assert ("--secret-file" in remedy) != has_secret_file


def test_who_was_named_and_refuses_is_bad_though_others_were_found() -> None:
    assert bad(candidate("wrong-secret", sources=["bootstrap"]), members=(ME, BOB))
    assert not bad(candidate("wrong-secret", sources=["scout"]), members=(ME, BOB))


def test_what_does_not_matter_is_not_bad() -> None:
    """Somebody was found: multicast errors, a stranger's silence, our own address are notes at most."""
    rows = [QUIET | {"errors": {"eth1": "no"}}, candidate("refused", node="bob-id"), candidate("selfie")]
    assert bad(*rows, members=(ME, BOB)) == []


def test_a_disk_that_refuses_is_bad_whoever_is_alive() -> None:
    (found,) = bad({"kind": "disk", "refused": "database or disk is full"}, members=(ME, BOB))
    assert "disk is full" in found.text and "disk space" in found.remedy


def test_what_is_over_is_not_told() -> None:
    """As seen on a LAN: its secret was wrong and is right now; it left, and nobody listens there any more."""
    rows = [{"kind": "refused", "address": "10.0.0.2:50000", "reason": "wrong-secret", "peer": "bob-id"}]
    rows += [candidate("crossed", node="bob-id"), candidate("wrong-secret", node="bob-id")]
    assert [each.level for each in diagnose({"id": "me"}, (ME, BOB), [QUIET, *rows])] == ["ok"]
    left = BOB | {"state": "left"}
    assert [each.text for each in bad(QUIET, candidate("refused", node="bob-id"), members=(ME, left))] == [
        "no other member is alive"
    ]


def test_a_node_that_reaches_itself_at_its_own_address_is_not_reported() -> None:
    """In containers of several hosts all are at 172.17.0.2, and each that dials another there finds itself."""
    me = {"id": "me", "addresses": ["10.0.0.2:17470"]}
    rows = [candidate("selfie", node="carl-id"), {"kind": "refused", "address": "10.0.0.2:5", "reason": "selfie"}]
    assert [each.level for each in diagnose(me, (ME, BOB), rows)] == ["ok"]
    assert len(diagnose(me | {"addresses": ["10.0.0.3:17470"]}, (ME, BOB), rows)) > 1  # a copied data directory


def test_another_mesh_may_be_heard_of_by_mdns_alone() -> None:
    """Its scouts ask seldom once they know each other."""
    alone, cause = bad(QUIET, {"kind": "source", "source": "mdns", "other_mesh": 2})
    assert "--mesh" in cause.remedy and not alone.remedy


def test_one_cause_is_told_once() -> None:
    """As seen on a LAN: found by three ways at two addresses, dialled and dialling, and each time another secret."""
    rows = [
        candidate("wrong-secret", node="bob-id", sources=["scout"]),
        candidate("wrong-secret", sources=["bootstrap"]),
        {"kind": "refused", "address": "[fe80::1%eth0]:40000", "reason": "wrong-secret", "peer": "bob-id"},
        {"kind": "refused", "address": "10.0.0.2:50000", "reason": "wrong-secret", "peer": None},
        QUIET,
    ]
    alone, cause = bad(*rows)
    assert alone.text == "no other member is alive"
    assert "bob-id at 10.0.0.2:17470" in cause.text and "another secret" in cause.text


def test_who_named_an_address_is_not_told_that_there_was_none() -> None:
    told = {"kind": "source", "source": "bootstrap", **Bootstrap(["10.0.0.2:17470"]).explain()}
    assert not any("no address" in each.text for each in bad(told, candidate("timeout")))


def test_a_skewed_clock_is_told() -> None:
    findings = diagnose({"id": "me"}, (ME, BOB), [{"kind": "clock", "member": "bob", "by_ms": 90_000}])
    assert any("90.0 s ahead" in each.text for each in findings)


def test_every_word_of_the_transport_has_a_meaning() -> None:
    words = {each.value for each in DialFault} | {each.reason for each in HandshakeError.__subclasses__()}
    assert words <= set(OUTCOMES)
