"""Tool calls and content blocks come back from A2A as they were."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from gossamer import Part
from gossamer.a2a import ToolCall, ToolResult, from_a2a, from_block, to_a2a, to_block
from tests.mesh.integrations.a2a.test_parts import is_same, over_the_wire, parts, values, words

objects = st.dictionaries(words | st.sampled_from(["result", "error"]), values, max_size=2)
tools = st.builds(ToolCall, words, words, objects) | st.builds(
    ToolResult, words, words, values | objects, st.booleans()
)


@given(tools, st.sampled_from(["block", "adk"]))
def test_a_tool_call_or_result_comes_back_as_it_was(tool: Any, style: str) -> None:
    part = from_a2a(over_the_wire(to_a2a(tool.to_part(style))))
    for arrived in (part, from_block(to_block(part))):
        assert [found for kind in (ToolCall, ToolResult) if (found := kind.from_part(arrived))] == [tool]


@given(parts)
def test_a_part_comes_back_from_a_block_as_it_was(part: Part) -> None:
    assert is_same(from_block(to_block(part)), part)


@pytest.mark.parametrize(
    ("block", "content"),
    [
        ({"type": "text", "text": "hello"}, "text"),
        ({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "iVBORw=="}}, "raw"),
        ({"type": "tool_use", "id": "1", "name": "add", "input": {"a": 1}}, "data"),
        ({"type": "tool_result", "id": "1", "name": "add", "output": [{"type": "text", "text": "1"}]}, "data"),
    ],
)
def test_a_block_from_outside_goes_back_as_it_came(block: dict[str, Any], content: str) -> None:
    sent = over_the_wire(to_a2a(from_block(block)))
    assert sent.WhichOneof("content") == content and to_block(from_a2a(sent)) == block


def test_only_marked_data_is_a_call_of_adk() -> None:
    assert ToolCall.from_part(Part(data={"name": "now"}, metadata={"adk_type": "function_call"})) == ToolCall("", "now")
    assert ToolCall.from_part(Part(data={"name": "now"})) is None
