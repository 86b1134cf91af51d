"""Sends A2A push notifications (webhooks). One gateway serves each task, and another takes over if it crashes.

A target that does not answer is retried for ten minutes, which is enough for a web server to restart. After that, each
event is sent to it only once, until it answers. Other targets of the task do not wait for it.
"""

import asyncio
from collections.abc import Iterable
from contextlib import aclosing, suppress
from hashlib import blake2b
from typing import Any

import httpx
from a2a.compat.v0_3.conversions import to_compat_task
from a2a.utils.errors import A2AError, TaskNotFoundError
from a2a.utils.proto_utils import to_stream_response
from google.protobuf.json_format import MessageToDict

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.tasks.api.firm_handle import FirmHandle
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.integrations.a2a.push_targets import KEY, PushTargets
from gossamer.mesh.integrations.a2a.questions import note_shown
from gossamer.mesh.integrations.a2a.task_origins import SPACE
from gossamer.mesh.integrations.a2a.tasks import Tasks, snapshot
from gossamer.mesh.integrations.gateway.http.outbound import NotAllowed, Outbound
from gossamer.mesh.integrations.gateway.http.retry_after import pause_behind
from gossamer.transport.tasks import cancel_and_wait, start_later

GATEWAY = "gateway/"
POLL_S = 5.0  # how often the set of live gateways is checked
TRIES_S = (1.0, 3.0, 9.0, 27.0, *(60.0,) * 9)  # pauses before a push that failed is sent again
PRUNE_S = 600.0  # how often the targets of expired tasks are removed

log = escaping_logger("gossamer.gateway")


class Push:
    """Sends the push notifications of one gateway. ``run`` works until it is canceled."""

    def __init__(self, node: CoreNode, tasks: Tasks, targets: PushTargets, outbound: Outbound) -> None:
        self._node = node
        self._tasks = tasks
        self._targets = targets
        self._space = node.space(SPACE)
        self._me = GATEWAY + str(node.id)
        self._http = outbound.client(httpx)
        self._followed: dict[str, dict[str, asyncio.Task[None]]] = {}  # by task and target

    async def run(self) -> None:
        """Follow the tasks that are assigned to this gateway."""
        changes = aiter(self._space.watch())
        self._space.register(self._me).set(True)
        loop = asyncio.get_running_loop()
        prune_at = loop.time() + PRUNE_S
        try:
            while True:
                self._choose({*self._targets.tasks(), *self._followed})
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        while not (key := (await anext(changes)).key).startswith(GATEWAY):
                            # Each notification is a change. Reading all tasks for it would stall every client.
                            if key.startswith(KEY):
                                self._choose([key.removeprefix(KEY)])
                if loop.time() > prune_at:
                    prune_at = loop.time() + PRUNE_S
                    await self._prune()
        finally:
            await cancel_and_wait([follower for by_name in self._followed.values() for follower in by_name.values()])
            await self._http.aclose()
            with suppress(MeshError):
                self._space.delete(self._me)

    def _choose(self, task_ids: Iterable[str]) -> None:
        """Start and stop followers, so that one runs for each target of those tasks that this gateway serves."""
        alive = {GATEWAY + str(each.id) for each in self._node.members() if each.state == "alive"}
        gateways = [gateway for gateway in alive if self._space.get(gateway)]
        for id in sorted(task_ids):
            names = self._targets.names(id) if _chosen(gateways, id) == self._me else []
            followers = self._followed.pop(id, {})
            for name in followers.keys() - names:
                followers.pop(name).cancel()
            for name in names:
                if name not in followers:
                    followers[name] = start_later(self._follow(id, name), f"push for {id}")
            if followers:
                self._followed[id] = followers

    async def _follow(self, id: str, name: str) -> None:
        """Send the events of a task to one target, until the task has ended."""
        pauses = list(TRIES_S)
        _, first = self._targets.of(id).get(name, (None, 0))
        try:
            task = await FirmHandle.of(TasksExtension.of(self._node).engine.task(id))
            if TasksExtension.of(self._node).context.rights.is_private(task.known.task.namespace):
                return  # any writer can add a target
            async with aclosing(self._tasks.events(task, after=first)) as events:
                begun, _ = await anext(events)  # the task as it was then
                async for view, updates in events:
                    config, sent = self._targets.of(id).get(name, (None, view.seq))
                    if config is None or not updates or (sent >= view.seq and view is begun):  # else: a new history
                        continue
                    bodies = [MessageToDict(to_stream_response(each)) for each in updates]
                    if bodies and self._targets.is_legacy(id, name):
                        bodies = [to_compat_task(snapshot(view, task)).model_dump(mode="json", exclude_none=True)]
                    await note_shown(task, view)
                    for each in bodies:
                        pauses = list(TRIES_S) if await self._send(config, each, pauses) else []
                    self._targets.sent(id, name, view.seq)
        except TaskNotFoundError, UnknownTask, StopAsyncIteration:
            log.info("the task %s was removed, so its push target %r gets no more notifications", id, name)
        except (A2AError, MeshError) as failed:
            log.warning("cannot watch the task %s; its push target %r will be notified later: %s", id, name, failed)
            self._followed.get(id, {}).pop(name, None)  # the next round resumes after the last event sent

    async def _send(self, config: Any, body: Any, pauses: list[float]) -> bool:
        """Send an update, and retry after each of ``pauses``. Returns whether it arrived."""
        headers = {"X-A2A-Notification-Token": config.token} if config.token else {}
        if config.authentication.scheme and config.authentication.credentials:
            headers["Authorization"] = f"{config.authentication.scheme} {config.authentication.credentials}"
        for pause in (*pauses, None):
            try:
                (await self._http.post(config.url, json=body, headers=headers)).raise_for_status()
                return True
            except (httpx.HTTPError, NotAllowed) as failed:
                if pause is None or isinstance(failed, NotAllowed):
                    log.warning("a webhook of the task %s to %r was given up: %s", config.task_id, config.url, failed)
                    break
                await asyncio.sleep(max(pause, pause_behind(failed) or 0.0))
        return False

    async def _prune(self) -> None:
        """Remove the targets of expired tasks."""
        for id in self._targets.tasks():
            try:
                await TasksExtension.of(self._node).engine.task(id).refresh()
            except UnknownTask:
                self._targets.remove(id)
            except MeshError:
                return  # its keepers are unreachable: retry in the next round


def _chosen(gateways: list[str], id: str) -> str:
    """Choose the gateway that sends a task's notifications, by rendezvous hashing."""
    return max(gateways, key=lambda each: blake2b(f"{each}/{id}".encode(), digest_size=8).digest(), default="")
