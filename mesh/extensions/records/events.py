"""The events that ``node.events()`` reports about the storage of tasks."""

from dataclasses import dataclass
from typing import ClassVar

from gossamer.mesh.protocol.facts import Fact
from gossamer.transport.identity import NodeId

__all__ = ["MajorityOverridden", "TaskDuplicated", "TasksEvicted"]


@dataclass(frozen=True, slots=True)
class TaskDuplicated(Fact):
    """Two tasks have the id ``task``.

    If the same ``key`` was submitted on both sides of a network partition, both tasks run. If a task in the older
    storage format 2 was migrated on both sides, one copy is dropped.
    """

    name: ClassVar[str] = "task.duplicated"
    level: ClassVar[str] = "warning"
    task: str


@dataclass(frozen=True, slots=True)
class MajorityOverridden(Fact):
    """``task`` continues without the keepers ``retired``, although they were needed for a majority.

    Anything that only they had recorded is lost, so a ``once`` step may run again.
    """

    name: ClassVar[str] = "task.majority_overridden"
    level: ClassVar[str] = "warning"
    task: str
    retired: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True)
class TasksEvicted(Fact):
    """Finished tasks took more than ``bytes_max`` on this node, so it has removed the ``count`` oldest ones early.

    The last of them had ended ``age_s`` seconds before: that is how long tasks are kept here now. Once all keepers have
    removed a task, its ``key`` starts a new one. This is reported at most once a minute.
    """

    name: ClassVar[str] = "tasks.evicted"
    level: ClassVar[str] = "warning"
    count: int
    age_s: int
    bytes_max: int
