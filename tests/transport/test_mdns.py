"""mDNS keeps the times and formats of RFC 6762, and finds nodes over real links in a namespace."""

from __future__ import annotations

import asyncio
import ipaddress
from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from zeroconf import DNSIncoming, DNSOutgoing, DNSRecord

from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.discovery.mdns import MulticastDns
from gossamer.transport.discovery.mdns_core import MdnsCore, MdnsMessage
from gossamer.transport.discovery.mdns_records import INSTANCES_MAX, MdnsServices, OwnRecords, decode, question
from gossamer.transport.network.interfaces import Interface
from tests.transport.discovery import announcement, env, eventually, in_namespace
from tests.transport.sockets import WAIT_S
from tests.transport.test_lan_multicast import TWO_NETWORKS

RECORDS = OwnRecords("ann", announcement(1), ["10.0.0.1", "fd00::1"])


def sent(
    core: MdnsCore, until_s: int, questions_at: tuple[int, ...] = (), *, is_probe: bool = False
) -> dict[MdnsMessage, list[int]]:
    """When it sends what, if other nodes ask at these times."""
    times: dict[MdnsMessage, list[int]] = {send: [] for send in MdnsMessage}
    questions = sorted(questions_at, reverse=True)
    while core.next_ns < until_s * SECOND or questions:
        if questions and questions[-1] < core.next_ns:
            core.on_question(questions.pop(), is_probe=is_probe)
            continue
        now = core.next_ns
        for send in core.due(now):
            times[send].append(now)
    return times


def response(*records: DNSRecord) -> DNSIncoming:
    message = DNSOutgoing(0x8400)
    for record in records:
        message.add_answer_at_time(record, 0)
    return DNSIncoming(*message.packets())


def test_it_asks_at_once_announces_twice_and_doubles_its_pauses_up_to_an_hour() -> None:
    times = sent(MdnsCore(announcement(1), Random(0), 0), 12_000)
    assert [at / SECOND for at in times[MdnsMessage.PROBE]] == [0, 0.25, 0.5]
    asked_s = [0.5, *(at / SECOND for at in times[MdnsMessage.QUESTION])]
    pauses_s = [later - earlier for earlier, later in pairwise(asked_s)]
    assert pauses_s == [1, 3, 9, 18, 36, 72, 144, 288, 576, 1152, 2304, 3600, 3600]
    assert [at / SECOND for at in times[MdnsMessage.RECORDS]] == [0.5, 1.5]


@pytest.mark.parametrize(("is_probe", "gap_ms"), [(False, 1000), (True, 250)])  # section 6
@given(asked_ms=st.lists(st.integers(500, 6000), max_size=12), seed=st.integers(0, 99))
def test_each_question_is_answered_as_soon_as_the_records_may_be_repeated(
    is_probe: bool, gap_ms: int, asked_ms: list[int], seed: int
) -> None:
    asked = tuple(ms * MILLISECOND for ms in asked_ms)
    gap_ns = gap_ms * MILLISECOND
    answers = sent(MdnsCore(announcement(1), Random(seed), 0), 10, asked, is_probe=is_probe)[MdnsMessage.RECORDS]
    assert all(later - earlier >= gap_ns for earlier, later in pairwise(answers))
    assert all(any(at <= answer <= at + gap_ns for answer in answers) for at in asked)


def test_a_round_lasts_until_its_second_probe_can_be_answered_however_late_that_is() -> None:
    core = MdnsCore(announcement(1), Random(0), 0)
    core.due(0)
    assert MdnsMessage.PROBE in core.due(5 * SECOND)
    assert core.round_left_ns(5 * SECOND) == 250 * MILLISECOND
    assert core.round_left_ns(6 * SECOND) > 0
    assert MdnsMessage.PROBE in core.due(6 * SECOND)
    assert core.round_left_ns(6 * SECOND) == 0


def test_a_probe_is_one_for_zeroconf_and_is_answered_by_other_nodes() -> None:
    own = "bob._gossamer._tcp.local."
    probe = DNSIncoming(*question([own], proposed=own))
    assert probe.is_probe() and RECORDS.are_asked_for(probe)
    assert not DNSIncoming(*question([own])).is_probe()


def test_most_nodes_of_a_large_mesh_ask_once_and_do_not_answer() -> None:
    cores = [MdnsCore(replace(announcement(number), size=lambda: 200), Random(0), 0) for number in range(200)]
    datagrams = [sum(map(len, sent(core, 60, (20 * SECOND,)).values())) for core in cores]
    assert 160 < datagrams.count(1) < 195


def test_a_question_asks_for_a_multicast_answer() -> None:
    header = bytes([0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0])
    assert question([]) == [header + b"\x09_gossamer\x04_tcp\x05local\0" + bytes([0, 12, 0, 1])]


def test_a_node_that_is_known_does_not_answer() -> None:
    assert RECORDS.are_asked_for(DNSIncoming(*question(["bob._gossamer._tcp.local."])))
    assert not RECORDS.are_asked_for(DNSIncoming(*question([RECORDS.instance])))


def test_records_that_come_one_by_one_are_asked_for_once_and_collected() -> None:
    pointer, _, place, text, address, *_ = DNSIncoming(*RECORDS.announcement()).answers()
    services = MdnsServices()
    asked = []
    for record in (pointer, text, place, place):
        complete, queries = services.read(response(record))
        assert complete == []
        assert all(RECORDS.are_asked_for(DNSIncoming(query)) for query in queries)
        asked.append([each.type for query in queries for each in DNSIncoming(query).questions])
    assert asked == [[16, 33], [], [1, 28], []]  # TXT and SRV, then A and AAAA
    (found,), _ = services.read(response(address))
    assert (found.port, [*found.addresses]) == (5001, [ipaddress.ip_address("10.0.0.1")])


def test_a_goodbye_names_no_node_and_a_flood_of_names_is_forgotten() -> None:
    services = MdnsServices()
    *_, address, _, _ = DNSIncoming(*RECORDS.announcement()).answers()
    services.read(DNSIncoming(*RECORDS.announcement()))
    assert services.read(DNSIncoming(*RECORDS.goodbye())) == ([], [])
    services.read(DNSIncoming(*RECORDS.announcement()))
    assert services.read(response(address))[0]
    for number in range(INSTANCES_MAX):
        services.read(DNSIncoming(*OwnRecords(f"n{number}", announcement(2), ["10.0.0.2"]).announcement()))
    assert services.read(response(address)) == ([], [])


@given(position=st.integers(12, 400), byte=st.integers(0, 255))
@settings(max_examples=200)
def test_no_altered_announcement_spoils_the_next_question(position: int, byte: int) -> None:
    altered = bytearray(*RECORDS.announcement())
    altered[position % len(altered)] = byte
    message = decode(bytes(altered))
    known = [service.instance for service in MdnsServices().read(message)[0]] if message else []
    assert [pointer.alias for pointer in DNSIncoming(*question(known)).answers()] == known


@pytest.mark.parametrize(
    ("interfaces", "state"), [([], "no interface"), ([Interface("ghost0", 999, "10.99.99.99", 4)], "failed")]
)
async def test_without_a_usable_interface_the_round_is_over(interfaces: list[Interface], state: str) -> None:
    world = env(lambda: interfaces)
    source = MulticastDns(world, interfaces=world.interfaces)
    await source.start(announcement(1), lambda _: None)
    assert source.round_left_s() > 0
    await eventually(lambda: source.explain()["state"] == state)
    assert source.round_left_s() == 0
    assert len(source.explain()["errors"]) == len(interfaces)
    await asyncio.wait_for(source.stop(), WAIT_S)
    assert source.explain()["state"] == "stopped"
    await world.close()


@pytest.mark.parametrize("steps", range(8))
async def test_a_stop_right_after_the_start_leaves_no_task(steps: int) -> None:
    world = env(lambda: [Interface("lo", 1, "127.0.0.1", 4)])
    source = MulticastDns(world, interfaces=world.interfaces)
    await source.start(announcement(1, loopback_only=True), lambda _: None)
    for _ in range(steps):
        await asyncio.sleep(0)
    await asyncio.wait_for(source.stop(), WAIT_S)
    await world.close()
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.lan
@pytest.mark.parametrize("story", ["mdns_meets", "mdns_meets_zeroconf", "mdns_is_a_good_neighbour"])
def test_on_real_links(story: str) -> None:
    in_namespace(story, TWO_NETWORKS)
