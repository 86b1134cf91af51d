"""Tasks and consensus are loaded when they are needed, and then behave as if they had always been there."""

import subprocess
import sys

import pytest

from gossamer import Extension
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.sim import World

SHARES_STATE = """
import sys
from gossamer import KeepersUnreachable, MemberUp, MeshError, Node, NodeConfig, Space

def show_loaded():
    print([name for name in ("consensus", "tasks") if f"gossamer.mesh.extensions.{name}.extension" in sys.modules])

local = {"listen": "127.0.0.1:0", "discovery": False}
for _ in range(2):
    with Node(data="data", **local) as first, Node(bootstrap=first.addresses, **local) as second:
        second.wait_for_members(2)
        second.counter("n").increment()
        second.space().confirm("all")
        first.explain()
show_loaded()
with Node(**local) as node:
    node.voters
    show_loaded()
    assert node.tasks() == []
    show_loaded()
"""


@pytest.mark.slow
def test_a_program_that_only_shares_state_loads_no_module_of_tasks_or_consensus(tmp_path):
    output = subprocess.check_output([sys.executable, "-c", SHARES_STATE], cwd=tmp_path, text=True)
    assert output.splitlines() == ["[]", "['consensus']", "['consensus', 'tasks']"]


def test_metrics_of_unused_features_are_zero():
    with World(0) as world:
        (member,) = world.spawn(1)
        text = member.node.metrics()
    assert "tasks_running 0.0" in text and "consensus_groups 0.0" in text


def test_tasks_that_were_loaded_late_close_after_the_extensions_of_the_program():
    contexts = []

    class User(Extension):
        def close(self):
            contexts.append(TasksExtension.of(self.context.node).context)

    with World(0) as world:
        (member,) = world.spawn(1, extensions=[User])
        world.run_in(member, member.node.tasks())
        member.stop()
    assert len(contexts) == 1
