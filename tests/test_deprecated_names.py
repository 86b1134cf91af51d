"""Old public names keep working, and say what they are called now."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import mesh
from crdt import Document
from mesh import DeadLetter, NodeConfig, NodeId
from mesh.base.state_config import StateConfig
from mesh.messaging.config import MessagingConfig
from sim import World

DOCS = Path(__file__).resolve().parent.parent / "docs" / "reference" / "changes.md"
LETTER = DeadLetter("1", NodeId(bytes(32)), "hi", "expired", 0, 7)


def node_of(use: Callable[[Any], Any]) -> Callable[[], Any]:
    def in_world() -> Any:
        with World(seed=1) as world:
            return use(world.spawn(1)[0].node)

    return in_world


@pytest.mark.parametrize(
    ("use", "result", "new"),
    [
        (node_of(lambda node: node.multi("k").value), [], "multi_value"),
        (node_of(lambda node: node.bounded("k").value), 0, "bounded_counter"),
        (node_of(lambda node: node.space().multi("k").value), [], "multi_value"),
        (node_of(lambda node: node.space().lost()), [], "rejected_writes"),
        (node_of(lambda node: node.space().forget_lost()), None, "clear_rejected_writes"),
        (node_of(lambda node: node.observe(look=print)()), None, "callback"),
        (lambda: Document("a").collect(), 0, "collect_garbage"),
        (lambda: NodeConfig(compare_s=0.5).startup_peer_wait_s, 0.5, "startup_peer_wait_s"),
        (lambda: NodeConfig().compare_s, 0.15, "startup_peer_wait_s"),
        (lambda: replace(NodeConfig(), compare_s=2.0).startup_peer_wait_s, 2.0, "startup_peer_wait_s"),
        (lambda: StateConfig(tend_every_s=1.0).gc_interval_s, 1.0, "gc_interval_s"),
        (lambda: StateConfig(aside_bytes_max=1 << 22).pending_frames_bytes_max, 1 << 22, "pending_frames_bytes_max"),
        (lambda: MessagingConfig(aside_bytes_max=1 << 22).aside_bytes_max, 1 << 22, "pending_frames_bytes_max"),
        (lambda: mesh.LoopHeld, mesh.EventLoopBlocked, "EventLoopBlocked"),
        (lambda: mesh.LetterDied, mesh.MessageDeadLettered, "MessageDeadLettered"),
        (lambda: LETTER.made_ms, 7, "created_ms"),
    ],
)
def test_an_old_name_works_and_warns(use: Callable[[], Any], result: Any, new: str) -> None:
    for each in ("LetterDied", "LoopHeld"):
        vars(mesh).pop(each, None)  # `from mesh import *` in another test has defined them
    with pytest.warns(DeprecationWarning, match=f" is now {new}$") as told:
        assert use() == result
    assert {each.filename for each in told} == {__file__}, "the warning names the line that has to change"
    assert new in DOCS.read_text(encoding="utf-8")


def test_import_star_has_the_old_names_too() -> None:
    program = "from mesh import *; assert LoopHeld is EventLoopBlocked and LetterDied is MessageDeadLettered"
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True)
