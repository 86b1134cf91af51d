"""Addresses as text, the host's interfaces, and the two lists of hints."""

from __future__ import annotations

import asyncio
import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.transport.address import is_loopback, is_public, join_address, read_address, read_addresses, split_address
from gossamer.transport.base import Hint
from gossamer.transport.discovery import Bootstrap
from gossamer.transport.network.interfaces import INTERFACES_MAX, Interface, reachable_hosts, system_interfaces, usable
from tests.transport.discovery import announcement, identity

HOSTS = st.one_of(
    st.ip_addresses().map(str),
    st.sampled_from(["*", "localhost", "fe80::1%eth0", "a-b.example", "xn--bcher-kva.example"]),
)


@given(host=HOSTS, port=st.integers(0, 65535))
@settings(max_examples=50)
def test_split_is_the_inverse_of_join(host: str, port: int) -> None:
    assert split_address(join_address(host, port)) == (host, port)


@given(text=st.text(max_size=40))
@settings(max_examples=100)
def test_any_text_is_an_address_or_a_clear_error(text: str) -> None:
    try:
        host, port = split_address(text)
    except ValueError as wrong:
        assert repr(text) in str(wrong)
    else:
        assert host
        assert 0 <= port <= 65535


@pytest.mark.parametrize(
    "text",
    ["", "host", ":1", "host:", "host:-1", "host:65536", "host:٣", "::1:80", "[::1]", "[host]:1", "[]:1", "a b:1",
     "user@host:1", "host/x:1", "x" * 300 + ":1"],
)  # fmt: skip
def test_what_is_no_address_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"address|host"):
        split_address(text)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("host:99999", "at most 65535"), ("[::1]", r"write \[::1\]:17470"), ("::1", r"write \[::1\]:17470"),
        ("::1:80", r"brackets.*\[::1\]:80"), ("1:2:3:4:5:6:7:8:80", r"brackets.*\[1:2:3:4:5:6:7:8\]:80"),
        ("host", "host:17470"), ("host:http", "host:17470"),
        ("ftp://host:21", "HOST:PORT"), ("http://host", "host:17470"),
        ("a:1:b:2", "HOST:PORT"),
    ],
)  # fmt: skip
def test_an_error_shows_the_right_form_and_speaks_of_ipv6_only_where_there_is_some(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says) as told:
        read_address(text)
    assert ("IPv6" in str(told.value)) <= ("::" in text or text.count(":") > 6)


def test_addresses_are_taken_as_people_type_and_save_them() -> None:
    file = "\ufeff# ours\n127.0.0.1:1\r\n\n  'host:2'  # the kitchen\nws://host:3, WSS://[fd00::1]:4/gossamer/1\n127.0.0.1:1\n"
    expected = ("127.0.0.1:1", "host:2", "host:3", "[fd00::1]:4")
    assert read_addresses(file) == read_addresses(io.StringIO(file, newline="")) == expected
    assert read_addresses(expected) == expected
    assert read_addresses("") == read_addresses([]) == ()


@pytest.mark.parametrize("host", ["nas", "nas.local", "10.0.0.1", "[fd00::1]", "[fe80::1%eth0]"])
def test_a_host_to_join_has_the_default_port(host: str) -> None:
    assert read_addresses(host) == read_addresses([host.strip("[]")]) == (f"{host}:17470",)


@pytest.mark.parametrize("text", ["17470", "nas:", "fd00::1:80", "user@nas", "./peers", "wss://nas", "x" * 64])
def test_what_may_not_be_a_host_gets_no_port(text: str) -> None:
    with pytest.raises(ValueError, match=r"HOST:PORT|brackets"):
        read_addresses(text)


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST", "127.0.0.1", "127.9.9.9", "[::1]", "[0:0:0:0:0:0:0:1]"])
def test_loopback_is_known_however_it_is_written(host: str) -> None:
    assert is_loopback(f"{host}:0")
    assert not is_loopback(f"{host}.example:0".replace("]", "").replace("[", ""))


def test_interfaces_rank_lan_before_containers_before_loopback_and_are_bounded() -> None:
    lo, lo6 = Interface("lo", 1, "127.0.0.1", 4), Interface("lo", 1, "::1", 6)
    lan, lan6 = Interface("eth0", 2, "192.168.1.5", 4), Interface("eth0", 2, "fd00::5", 6)
    scoped = Interface("eth0", 2, "fe80::5%eth0", 6)
    docker = Interface("docker0", 3, "172.17.0.1", 4)
    ranked = usable([lo, lo6, docker, scoped, lan6, lan, lan])
    assert ranked == [lan, lan6, scoped, docker, lo, lo6]
    assert reachable_hosts(ranked, 4) == ["192.168.1.5", "172.17.0.1", "127.0.0.1"]
    assert reachable_hosts(ranked, 6) == ["fd00::5", "::1"]
    crowd = usable([lo, *(Interface(f"br-{n}", n, f"10.0.{n}.1", 4) for n in range(200)), lan])
    assert len(crowd) == INTERFACES_MAX
    assert (crowd[0], crowd[-1]) == (lan, lo)


def test_this_host_has_a_loopback_listed_last() -> None:
    found = system_interfaces()
    assert any(each.is_loopback for each in found)
    assert [each.is_loopback for each in found] == sorted(each.is_loopback for each in found)


async def test_the_list_is_told_at_the_start_and_again_on_a_rescan_and_never_inside_the_call() -> None:
    me, peer = identity(1).id, identity(2).id
    source = Bootstrap(
        ["10.0.0.1:7946", "[fd00::1]:7946", "10.0.0.1:7946"],
        [(me, ["10.0.0.9:1"]), (peer, ["10.0.0.2:1", "10.0.0.3:1"]), (peer, [])],
    )
    heard: list[Hint] = []
    source.rescan()  # before the start: nobody to tell
    await source.start(announcement(1), heard.append)
    assert heard == []
    await asyncio.sleep(0)
    expected = [
        Hint("bootstrap", ("10.0.0.1:7946",)),
        Hint("bootstrap", ("[fd00::1]:7946",)),
        Hint("known", ("10.0.0.2:1", "10.0.0.3:1"), peer),
    ]
    assert heard == expected
    source.rescan()
    await asyncio.sleep(0)
    assert heard == expected * 2
    source.rescan()
    await source.stop()
    await asyncio.sleep(0)
    assert heard == expected * 2
    assert source.explain() == {
        "bootstrap": ["10.0.0.1:7946", "[fd00::1]:7946"],
        "known": ["10.0.0.2:1", "10.0.0.3:1"],
        "told": 6,
    }


def test_a_typing_error_in_the_list_is_told_at_once() -> None:
    with pytest.raises(ValueError, match="no port"):
        Bootstrap(["10.0.0.1"])


@pytest.mark.parametrize(
    ("host", "expected"),
    [("8.8.8.8", True), ("::ffff:8.8.8.8", True), ("2606:4700::1", True), ("127.0.0.1", False), ("::1", False),
     ("192.168.1.2", False), ("::ffff:10.0.0.1", False), ("100.64.0.1", False), ("fe80::1%eth0", False)],
)  # fmt: skip
def test_only_public_addresses_lead_out_of_the_local_network(host: str, expected: bool) -> None:
    assert is_public((host, 17470)) is expected
    assert not is_public(None)
