"""The rules of a record's log, against a plain list, and between copies that went apart."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from itertools import permutations
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import NodeId
from gossamer.mesh.extensions.blobs.keeper import Keeper
from gossamer.mesh.extensions.blobs.log import chained, rank
from gossamer.mesh.extensions.blobs.record_store import RecordStore
from gossamer.mesh.extensions.blobs.wire import DONE, FENCED, Answer, Append, Create, Extend, KeeperRequest, Read
from gossamer.transport.base import ignore

ME = NodeId(bytes(32))
EPOCHS = [(number, owner) for number in range(1, 4) for owner in "ab"]


@pytest.fixture(autouse=True, scope="module")
def no_wait_for_earlier_parts() -> Iterator[None]:
    """Requests arrive in order here, so that wait would only cost real time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("gossamer.mesh.extensions.blobs.keeper.REORDER_S", 0)
        yield


class Disk:
    """As ``Store``, in a dict."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}

    async def update(self, changes: dict[str, Any], delete: list[str] = []) -> None:  # noqa: B006
        await asyncio.sleep(0)
        for key in delete:
            self.values.pop(key, None)
        self.values.update(changes)

    async def get(self, key: str, default: Any = None) -> Any:
        return self.values.get(key, default)

    async def scan(self, prefix: str = "") -> AsyncIterator[tuple[str, Any]]:
        for key in sorted(self.values):
            if key.startswith(prefix) and key in self.values:
                yield key, self.values[key]


class Site:
    """One keeper, on a disk that outlives it."""

    def __init__(self) -> None:
        self.disk = Disk()

    async def __aenter__(self) -> Site:
        clock = SimpleNamespace(now_ms=lambda: 1, skipped_ms=lambda began_ms: 0)
        self.store = RecordStore(self.disk, ignore, clock, 1 << 30, on_damage=ignore, on_tombstone=ignore)  # type: ignore[arg-type]
        self.keeper = Keeper(self.store, lambda: 1)
        self.writing = asyncio.create_task(self.store.buffer.run())
        await self.store.load()
        await self.store.count()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.writing.cancel()

    async def ask(self, request: KeeperRequest) -> Answer:
        (answer,) = await self.keeper.ask([request], ME)
        return answer

    async def log(self) -> list[tuple[Any, bytes]]:
        answer = await self.ask(Read("r", 0))
        assert answer.header is not None and len(answer.lines) == answer.header.seq
        return [(each.epoch, each.body) for each in answer.lines]


steps = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.sampled_from(EPOCHS), st.integers(1, 9), st.binary(max_size=400)),
        st.tuples(st.just("again")),
        st.tuples(st.just("restart")),
    ),
    max_size=30,
)


@given(steps)
@settings(max_examples=150)
def test_a_keeper_does_what_a_list_does(steps: list[Any]) -> None:
    asyncio.run(against_a_list(steps))


async def against_a_list(steps: list[Any]) -> None:
    site = await Site().__aenter__()
    await site.ask(Create("k", "r", 3, b"0", {}))
    epoch = (0, "")
    log = [(epoch, b"0")]
    last: Append | None = None
    for kind, *details in steps:
        match kind:
            case "append":
                by, count, body = details
                is_refused = by < epoch
                bodies = [body + bytes([each]) for each in range(count)]
                last = Append("r", by, len(log), b"", bodies, {}, 0, 0)
                answer = await site.ask(last)
                assert answer.code == (FENCED if is_refused else DONE)
                if not is_refused:
                    epoch, log = by, log + [(by, each) for each in bodies]
                else:
                    last = None
            case "again" if last is not None and last.epoch >= epoch:
                assert (await site.ask(last)).code == DONE
            case "restart":
                await site.__aexit__()
                await site.__aenter__()
        assert await site.log() == log
    header = await site.store.header("r")
    assert header is not None and header.epoch == epoch and header.size == sum(len(body) for _, body in log)
    await site.__aexit__()


histories = st.lists(
    st.lists(st.tuples(st.sampled_from(EPOCHS), st.integers(1, 4), st.booleans()), max_size=4), min_size=2, max_size=3
)


@given(histories)
@settings(max_examples=60)
def test_copies_that_went_apart_meet_in_the_greatest(histories: list[Any]) -> None:
    asyncio.run(meet(histories))


async def meet(histories: list[Any]) -> None:
    """Each site has its own owners, as in a cut; then they push their copies to each other, in any order."""
    ends = []
    for order in permutations(range(len(histories))):
        sites = [await Site().__aenter__() for _ in histories]
        for site, history in zip(sites, histories, strict=True):
            await site.ask(Create("k", "r", 3, b"0", {}))
            for epoch, count, closes in history:
                seq = len(await site.log())
                bodies = [b"%d" % each for each in range(count)]
                await site.ask(Append("r", epoch, seq, b"", bodies, {}, int(closes), 9 if closes else 0))
        headers = [await site.store.header("r") for site in sites]
        best = max(headers, key=rank)  # type: ignore[arg-type]
        for _ in range(2):
            for one in order:
                for other in reversed(order):
                    await push(sites[one], sites[other])
        logs = [await site.log() for site in sites]
        last = await sites[0].store.header("r")
        assert best is not None and last is not None and (last.chain, last.last) == (best.chain, best.last)
        assert all(log == logs[0] for log in logs)
        assert last.epoch == max(each.epoch for each in headers if each)
        ends.append(logs[0])
        for site in sites:
            await site.__aexit__()
    assert all(end == ends[0] for end in ends)


async def push(one: Site, other: Site) -> None:
    """All of a copy, in two parts."""
    header = await one.store.header("r")
    assert header is not None
    lines = await one.store.lines(header, 0, 1 << 20, header.seq)
    middle = len(lines) // 2
    await other.ask(Extend(header, 0, b"", lines[:middle]))
    if middle:
        await other.ask(Extend(header, middle, lines[middle - 1].chain, lines[middle:]))


def test_a_chain_names_every_entry_and_its_epoch() -> None:
    one = chained(b"", (1, "a"), [b"x", b"y"])
    assert one[1].chain == chained(one[0].chain, (1, "a"), [b"y"])[0].chain
    assert len({one[1].chain, one[0].chain, chained(b"", (2, "a"), [b"x"])[0].chain}) == 3
