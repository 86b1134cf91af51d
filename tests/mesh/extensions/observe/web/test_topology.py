"""The picture of the mesh, and readiness, in a simulated world."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.observe.web.control import Readiness, Topology
from gossamer.mesh.extensions.observe.web.extension import LINKS, WebExtension
from gossamer.mesh.extensions.observe.web.topology import Report, picture
from gossamer.sim import World


def look(world: World, node: Any) -> tuple[dict[str, str], set[str]]:
    """The condition of each member, and each link as the names of its ends."""
    found = world.run_in(node, Topology().answer(node.node))
    names = {each["id"]: each["name"] for each in found["members"]}
    links = {"".join(sorted(names[id] for id in each["ends"])) for each in found["links"]}
    return {each["name"]: each["condition"] for each in found["members"]}, links


def test_a_crash_a_cut_and_a_leave_look_different(world: World) -> None:
    a, b, c, d, e = world.spawn(names="abcde")
    world.run_for(5)
    assert len(look(world, a)[1]) == 10
    c.kill()
    e.stop()
    world.run_for(5)
    with world.partition([a, b], [d]):
        world.run_for(20)
        assert look(world, a) == ({"a": "alive", "b": "alive", "c": "crashed", "d": "unreachable", "e": "left"}, {"ab"})
    world.run_for(40)
    a.node.retire("c")
    conditions, links = look(world, a)
    assert (conditions["c"], conditions["d"], links) == ("retired", "alive", {"ab", "ad", "bd"})


@pytest.mark.parametrize("gap_s", [0, 1])
def test_a_crash_is_not_taken_for_a_partition_while_a_member_is_frozen(world: World, gap_s: int) -> None:
    a, b, c, d, e = world.spawn(names="abcde")
    world.run_for(5)
    a.pause()
    world.run_for(gap_s)
    b.kill()
    world.run_for(gap_s)
    with world.partition([c], [a, b, d, e]):
        world.run_for(35)
        assert look(world, d)[0] == {"a": "unreachable", "b": "crashed", "c": "unreachable", "d": "alive", "e": "alive"}


def test_members_are_asked_only_while_a_page_looks(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    asked, request = list[str](), Context.request

    def counted(self: Context, to: Any, name: str, *body: Any, **options: Any) -> Any:
        asked.append(name)
        return request(self, to, name, *body, **options)

    monkeypatch.setattr(Context, "request", counted)
    a, *_ = world.spawn(3)
    world.run_for(30)
    assert LINKS not in asked
    for _ in range(10):  # pages share a round
        look(world, a)
    world.run_for(30)
    assert asked.count(LINKS) == 2


@pytest.mark.parametrize("answer", [LookupError("an older release"), "nonsense", {"links": {"x": float("nan")}}])
def test_a_member_without_a_valid_report_keeps_the_links_that_others_report(
    world: World, monkeypatch: pytest.MonkeyPatch, answer: Any
) -> None:
    async def on_links(*_: Any) -> Any:
        if isinstance(answer, Exception):
            raise answer
        return answer

    monkeypatch.setattr(WebExtension, "_on_links", on_links)
    a, *_ = world.spawn(names="abc")
    world.run_for(5)
    assert [each["reports"] for each in world.run_in(a, Topology().answer(a.node))["members"]] == [True, False, False]
    assert look(world, a)[1] == {"ab", "ac"}


def test_a_report_draws_no_link_to_a_stranger_or_to_itself() -> None:
    members = [{"id": each, "state": "alive"} for each in "ab"]
    reports = {"a": Report({"a": 1, "b": 1, "z": 1}), "b": Report({"a": 3}), "z": Report({"a": 1})}
    assert picture(members, reports)["links"] == [{"ends": ["a", "b"], "rtt_ms": 2}]


def test_a_node_is_ready_after_it_has_looked_for_others_and_while_its_disk_works(world: World) -> None:
    (a,) = world.spawn(1)

    def reason() -> str:
        return world.run_in(a, Readiness().answer(a.node))

    assert "looking" in reason()
    world.run_for(11)
    assert reason() == ""
    with a.failing_disk():
        a.node.counter("n").increment()
        world.run_for(1)
        assert "disk" in reason()
