"""Stores push targets: the webhook URLs at which A2A clients receive task events. All gateways share them."""

from typing import Any

import msgspec
from a2a.server.tasks.push_notification_config_store import normalize_push_notification_config
from a2a.types import ListTaskPushNotificationConfigsResponse, TaskPushNotificationConfig
from a2a.utils.errors import InvalidParamsError, TaskNotFoundError

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.integrations.a2a.task_origins import SPACE

TARGETS_MAX = 10  # per task
TASKS_MAX = 10_000  # tasks with targets, per namespace, so that one user cannot use up the limit of another
BYTES_MAX = 8 << 10  # size of one target, including its token
KEY = "push/"
DEFAULT_NAMESPACE = "default"
AFTER = "after-"  # a page token is this, and the id of the last target of the page before


class Target(msgspec.Struct, frozen=True):
    """One stored target. ``sent`` is the number of the last event that was sent to it.

    ``is_legacy``: a client of A2A 0.3 has registered it, and expects the whole task in that form.
    ``namespace`` is that of its task. A stored target may lack it, and then counts towards the default one.
    """

    config: bytes
    sent: int = 0
    is_legacy: bool = False
    namespace: str = DEFAULT_NAMESPACE


class PushTargets:
    """The push targets of all tasks. Its methods raise A2A errors."""

    def __init__(self, node: CoreNode) -> None:
        self._space = node.space(SPACE)

    def check(self, namespace: str, task_id: str, config: Any) -> None:
        """Raise ``InvalidParamsError`` if ``config`` is beyond a limit. ``task_id`` is "" for a task to be created."""
        if config.ByteSize() > BYTES_MAX:
            raise InvalidParamsError(f"a push target must be at most {BYTES_MAX} bytes")
        if (config.id or task_id) in (names := self.names(task_id)):
            return
        if len(names) >= TARGETS_MAX:
            raise InvalidParamsError(f"a task can have at most {TARGETS_MAX} push targets")
        if self._is_full(namespace):
            raise InvalidParamsError(
                f"the limit of {TASKS_MAX} tasks with push targets is reached in the namespace {namespace!r}: "
                "delete the targets of ended tasks, or subscribe to the task instead"
            )

    def _is_full(self, namespace: str) -> bool:
        tasks = self.tasks()
        if len(tasks) < TASKS_MAX:
            return False  # without reading each target
        return sum(self._has_target_in(namespace, task_id) for task_id in tasks) >= TASKS_MAX

    def _has_target_in(self, namespace: str, task_id: str) -> bool:
        targets = self._space.get(KEY + task_id) or {}
        return any(target.get("namespace", DEFAULT_NAMESPACE) == namespace for target in targets.values())

    def put(self, namespace: str, task_id: str, config: Any, sent: int, *, is_legacy: bool = False) -> Any:
        """Register a checked ``config`` for the events of a task after number ``sent``. A repeat changes nothing."""
        made = normalize_push_notification_config(task_id, config)
        if self.of(task_id).get(made.id, (None,))[0] != made:
            target = Target(made.SerializeToString(), sent, is_legacy, namespace)
            self._space.map(KEY + task_id)[made.id] = msgspec.to_builtins(target, builtin_types=(bytes,))
        return made

    def is_legacy(self, task_id: str, id: str) -> bool:
        """Whether a client of A2A 0.3 registered the target."""
        return bool((self._space.get(KEY + task_id) or {}).get(id, {}).get("is_legacy"))

    def names(self, task_id: str) -> list[str]:
        return [*(self._space.get(KEY + task_id) or {})]

    def of(self, task_id: str) -> dict[str, tuple[Any, int]]:
        """Return each target of a task, with the number of the last event that was sent to it."""
        found = {}
        for id, value in (self._space.get(KEY + task_id) or {}).items():
            target = msgspec.convert(value, Target)
            found[id] = TaskPushNotificationConfig.FromString(target.config), target.sent
        return found

    def page(self, task_id: str, size: int, token: str) -> Any:
        """Return one page of a task's targets, in the order of their ids. A ``size`` of 0 means all."""
        if size < 0:
            raise InvalidParamsError("a page size cannot be negative")
        if token and not token.startswith(AFTER):
            raise InvalidParamsError("invalid page token: it was not issued by a gateway")
        targets = self.of(task_id)
        rest = sorted(id for id in targets if AFTER + id > token)
        return ListTaskPushNotificationConfigsResponse(
            configs=[targets[id][0] for id in rest[: size or None]],
            next_page_token=AFTER + rest[size - 1] if 0 < size < len(rest) else "",
        )

    def get(self, task_id: str, id: str) -> Any:
        """Return one target. Raises ``TaskNotFoundError``."""
        found = self.of(task_id).get(id)
        if found is None:
            raise TaskNotFoundError(f"the task {task_id} has no push target {id!r}")
        return found[0]

    def sent(self, task_id: str, id: str, seq: int) -> None:
        """Record that the events up to ``seq`` were sent, so that another gateway can continue from there."""
        held = self._space.map(KEY + task_id)
        if id in held:
            held[id] = {**held[id], "sent": seq}

    def remove(self, task_id: str, id: str | None = None) -> None:
        """Remove one target of a task, or all of them."""
        if id is None:
            self._space.delete(KEY + task_id)
        elif id in (held := self._space.map(KEY + task_id)):
            del held[id]

    def tasks(self) -> list[str]:
        return [each.removeprefix(KEY) for each in self._space.live_keys() if each.startswith(KEY)]
