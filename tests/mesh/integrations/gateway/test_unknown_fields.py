"""Gateways refuse a field that a type lacks, at any depth, and their schemas say so. Members stay tolerant."""

from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import dataclass, make_dataclass
from typing import Annotated, Any, Literal

import attrs
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from jsonschema import Draft202012Validator
from typing_extensions import TypedDict

pytest.importorskip("mcp", reason="needs gossamer[mcp]")
pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import pydantic
from a2a.client import create_client
from a2a.utils.errors import InvalidParamsError
from mcp import Client

from gossamer import Agent, Node, TaskContext
from gossamer.a2a import A2AGateway
from gossamer.mcp import MCPGateway
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.tasks.journal.values import ValueUnfit, answer_schema, check_answer
from gossamer.mesh.integrations.gateway.base.values import NoParameter
from gossamer.mesh.integrations.mcp.content import check_fields, input_schema
from tests.mesh.integrations.a2a.test_a2a import answers, message
from tests.mesh.integrations.gateway.agents import ANY
from tests.mesh.integrations.mcp.test_mcp_tasks import next_call, text

KINDS = {
    "dataclass": lambda name, wanted: make_dataclass(name, [("field", wanted)]),
    "struct": lambda name, wanted: msgspec.defstruct(name, [("field", wanted)]),
    "typed dict": lambda name, wanted: TypedDict(name, {"field": wanted}),
    "attrs": lambda name, wanted: attrs.define(type(name, (), {"__annotations__": {"field": wanted}})),
    "model": lambda name, wanted: pydantic.create_model(name, field=(wanted, ...)),
    "pydantic dataclass": lambda name, wanted: pydantic.dataclasses.dataclass(
        make_dataclass(name, [("field", wanted)])
    ),
}
CONTAINERS = {
    "plain": (lambda wanted: wanted, lambda value: value),
    "optional": (lambda wanted: wanted | None, lambda value: value),
    "list": (lambda wanted: list[wanted], lambda value: [value]),
    "tuple": (lambda wanted: tuple[int, wanted], lambda value: [1, value]),
    "dict": (lambda wanted: dict[str, wanted], lambda value: {"any key": value}),
}


def parameters_for(wanted: Any) -> Parameters:
    def function(first, second: int = 0) -> None: ...

    function.__annotations__["first"] = wanted
    return Parameters(function)


def is_refused(wanted: Any, value: Any) -> bool:
    try:
        check_fields({"first": value}, parameters_for(wanted).schema)
    except NoParameter:
        return True
    return False


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from([*KINDS]), st.sampled_from([*CONTAINERS])), min_size=1, max_size=3), st.data()
)
def test_a_stray_field_at_any_depth_is_refused_by_the_gateway_and_by_its_schema(levels: Any, data: Any) -> None:
    stray_at = data.draw(st.integers(-1, len(levels) - 1))
    wanted, value = dict[str, int], {"free": 1}
    for depth, (kind, container) in enumerate(levels):
        if kind in ("model", "pydantic dataclass") and any(inner in ("struct", "attrs") for inner, _ in levels[:depth]):
            kind = "dataclass"  # pydantic does not know those
        contain_type, contain = CONTAINERS[container]
        wanted = contain_type(KINDS[kind](f"Level{depth}", wanted))
        value = contain({"field": value} | ({"stray": 1} if depth == stray_at else {}))
    assert is_refused(wanted, value) == (stray_at >= 0)
    shown = Draft202012Validator(input_schema(parameters_for(wanted).schema))
    assert shown.is_valid({"first": value}) == (stray_at < 0)
    with pytest.raises(ValueUnfit) if stray_at >= 0 else nullcontext():
        check_answer(answer_schema(wanted), value)


class Move(pydantic.BaseModel):
    kind: Literal["move"]
    to: str = ""


class Delete(pydantic.BaseModel):
    kind: Literal["delete"]
    dry_run: bool = pydantic.Field(False, alias="dryRun")


class Open(pydantic.BaseModel, extra="allow"):
    name: str


@dataclass
class Purge:
    table: str
    dry_run: bool = False


@dataclass
class Table:
    table: str


@pytest.mark.parametrize(
    ("wanted", "value", "refused"),
    [
        (Move | Delete, {"kind": "delete", "dryRun": True}, False),
        (Move | Delete, {"kind": "move", "dryRun": True}, True),
        (Annotated[Move | Delete, pydantic.Field(discriminator="kind")], {"kind": "delete", "to": "x"}, True),
        (Table | Purge, {"table": "x", "dry_run": True}, False),
        (Table | Purge, {"table": "x", "dry_run": "yes"}, True),  # it would be read as a ``Table``
        (Purge | dict[str, Any], {"other": 1}, False),
        (Delete, {"kind": "delete", "dry_run": True}, False),
        (Delete, {"kind": "delete", "dryrun": True}, True),
        (Open, {"name": "x", "other": {"any": 1}}, False),
        (Any, {"other": [{"any": 1}]}, False),
    ],
)
def test_unions_aliases_and_open_types(wanted: Any, value: Any, refused: bool) -> None:
    assert is_refused(wanted, value) == refused


@pytest.fixture
def ran() -> list[Any]:
    return []


@pytest.fixture
async def node(ran: list[Any]) -> AsyncIterator[Node]:
    agent = Agent("admin")

    @agent.capability("call")
    async def call(requests: list[Purge], note: str = "") -> None:
        ran.append(requests)

    @agent.task("task")
    async def task(requests: list[Purge], ctx: TaskContext, note: str = "") -> None:
        ran.append(requests)

    @agent.capability("single")
    async def single(request: Delete) -> bool:
        return request.dry_run

    @agent.task("ask")
    async def ask(ctx: TaskContext) -> None:
        ran.append(await ctx.ask("Which?", returns=list[Purge]))

    async with Node(listen=ANY, discovery=False) as node:
        node.add(agent)
        yield node


MISSPELLED = [{"table": "orders", "dryRun": True}]


async def test_mcp_refuses_unknown_fields(node: Node, ran: list[Any]) -> None:
    async with MCPGateway(node) as gateway, Client(gateway.url) as client:
        for tool in ("call", "task"):
            for requests in (MISSPELLED, msgspec.json.encode(MISSPELLED).decode()):
                refused = await client.call_tool(tool, {"requests": requests})
                assert refused.is_error and "`dryRun` - at `$.requests[0]`" in text(refused)
        assert not await node.tasks()
        for fields in ({"dryRun": True}, {"dry_run": True}):
            for arguments in ({"kind": "delete", **fields}, {"request": {"kind": "delete", **fields}}):
                assert text(await client.call_tool("single", arguments)) == "true"
        for arguments in ({"kind": "delete", "dry": True}, {"request": {"kind": "delete", "dry": True}}):
            assert (await client.call_tool("single", arguments)).is_error
        question = next_call(await client.call_tool("ask"))
        for stray in ({"answer": MISSPELLED}, {"answer": [], "waits": True}):
            assert (await client.call_tool("answer_task", question | stray)).is_error
        for tool in (await client.list_tools()).tools:
            assert tool.input_schema["additionalProperties"] is False and '"x-' not in tool.model_dump_json()
    assert ran == []


async def test_a2a_refuses_unknown_fields(node: Node, ran: list[Any]) -> None:
    async with A2AGateway(node) as gateway, await create_client(gateway.url) as client:
        for skill in ("call", "task"):
            with pytest.raises(InvalidParamsError, match="unknown field `dryRun`"):
                await answers(client, message(skill=skill, data={"requests": MISSPELLED}))
        asking, *_ = await answers(client, message("go", skill="ask"))
        with pytest.raises(InvalidParamsError, match="dryRun"):
            await answers(client, message(data=MISSPELLED, id="m2", task_id=asking.id))
    assert ran == []


async def test_a_member_may_be_newer_than_the_function(node: Node, ran: list[Any]) -> None:
    await node.call("call", {"requests": MISSPELLED})
    await (await node.submit("task", {"requests": MISSPELLED}))
    assert ran == [[Purge("orders")]] * 2
