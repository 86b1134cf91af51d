"""The users of a simulated case: they submit, watch and command its tasks, and record each reply in the ledger."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from gossamer import KeepersUnreachable, MeshError, Node, TaskFailed, UnknownTask
from gossamer.sim import SimNode
from tests.mesh.extensions.tasks.promises import values
from tests.mesh.extensions.tasks.promises.case import Cancel, Job, Pause, Resubmit
from tests.mesh.extensions.tasks.promises.cluster import Cluster, Died, Overdue
from tests.mesh.extensions.tasks.promises.interpreter import submission
from tests.mesh.extensions.tasks.promises.laws import REFUSALS
from tests.mesh.extensions.tasks.promises.ledger import Entry
from tests.mesh.extensions.tasks.promises.program import Answer, Ask, walk

REPLY_S = 35.0  # about 20 s are promised, and a node that has just started first waits 10 s for the mesh
READ_S = 90.0  # above the 60 s for which `await task` waits for a firm end
AGAIN_S = 4.0


async def _fate(node: Node, id: str) -> str:
    """The state of a child; "canceled" also if that is only requested."""
    with suppress(UnknownTask, KeepersUnreachable):
        status = await node.task(id).refresh()
        return "canceled" if status.request.do == "cancel" else status.state
    return "unknown"


class People:
    """All who deal with one task."""

    def __init__(self, cluster: Cluster, task: int, job: Job) -> None:
        self.cluster, self.ledger, self.task, self.job = cluster, cluster.ledger, task, job
        self.id: str | None = None  # the ledger has it also if ``submit`` has raised
        self.is_accepted = self.is_over = self.is_canceled = False
        self._asks = {each.name: each for each in walk(job.program) if isinstance(each, Ask)}
        self._answers: Counter[str] = Counter()
        self._answered: set[str] = set()
        self._children: dict[str, None] = {}  # ids
        self.ledger.listeners.append(self._on_entry)
        cluster.start(f"task {task}", self._submit())

    def _on_entry(self, entry: Entry) -> None:
        if entry.task != self.task:
            return
        if entry.kind == "start":
            self.id = entry.id
        if entry.kind in ("submitted", "child"):
            self._children[entry.id] = None
        if entry.kind == "exit" and entry.how != "cancel" and not self.cluster.is_calm:
            self._start("reading", self._read_where_it_ended(entry.node))
        ask = self._asks.get(entry.name.partition("#")[0])
        if entry.kind == "call" and ask and self.ledger.counts["call", self.task, entry.name] == 1:
            for each in ask.answers:
                self._start("answer", self._answer_later(ask, entry.name, each))
            if not entry.bounded:
                self._start("answer", self._insist(ask, entry.name))

    def _start(self, what: str, actor: Any) -> None:
        self.cluster.start(f"{what} of task {self.task}", actor)

    async def _request(
        self, kind: str, node: SimNode, action: Callable[[Node], Awaitable[Any]], name: str = "", **details: Any
    ) -> str:
        """Make a call, and record its reply."""
        process, began, reply, text = node.process.name, self.ledger.clock(), "ok", ""
        try:
            await self.cluster.call(node, action, REPLY_S)
        except (MeshError, Died) as error:
            reply, text = type(error).__name__, str(error)
        except Exception as error:  # noqa: BLE001 - a violation
            reply = type(error).__name__
            self._broken(kind, process, error)
        self.ledger.note(kind, self.task, process, name, reply=reply, text=text, began=began, **details)
        return reply

    def _broken(self, what: str, process: str, error: Exception) -> None:
        law = "calls return" if isinstance(error, Overdue) else "no internal error"
        self.ledger.note("broken", self.task, process, law=law, text=f"{what}: {type(error).__name__}: {error}")

    # -- submitting and reading --------------------------------------------------------------------------------------

    async def _submit(self) -> None:
        cluster, job = self.cluster, self.job
        await cluster.sleep(job.at)
        if job.client:
            await cluster.visit(f"c{self.task}", job.client == "disk", self._submit_on)
        else:
            nodes = [await cluster.pick(job.via + number, self.task) for number in range(job.keyed or 1)]
            await asyncio.gather(*map(self._submit_on, nodes if self._is_key_promised() else nodes[:1]))
        if self.is_accepted:
            for each in job.actions:
                action = {Cancel: self._cancel, Pause: self._pause, Resubmit: self._resubmit}[type(each)]
                self._start(type(each).__name__, action(each))
            if await self._watch() == "failed" and job.retry:
                await self._retry()
                await self._watch()
        self.is_over = True

    async def _submit_on(self, node: SimNode) -> None:
        async def submit(node: Node) -> None:
            key = f"key {self.task}" if self.job.keyed else None
            self.id = (await node.submit(*submission(self.task, self.job), key=key)).id

        if await self._request("submit", node, submit) == "ok":
            self.is_accepted = True

    def _is_key_promised(self) -> bool:
        """Whether a majority of the keepers is in reach, and the task cannot have been forgotten."""
        cluster = self.cluster
        is_kept = cluster.world.now < cluster.case.keep and all(each.kind != "WrongClock" for each in cluster.outages)
        return cluster.has_majorities and is_kept

    async def _resubmit(self, resubmit: Resubmit) -> None:
        await self.cluster.reach(resubmit, self.task)
        node = await self.cluster.pick(resubmit.via, self.task)
        if self._is_key_promised():
            await self._submit_on(node)

    async def _read_where_it_ended(self, name: str) -> None:
        """During a fault that node may hold an end that does not last."""
        await asyncio.sleep(1.0)
        if self.is_accepted and (node := self.cluster.world.named(name)) in self.cluster.running():
            await self.read(node)

    async def _watch(self) -> str | None:
        """Follow the task until its end has been read from a majority, and return that state."""

        async def follow(node: Node) -> None:
            last = 0
            async for event in node.task(self.id).events():
                if event.seq > last + 1:
                    self.ledger.note("broken", self.task, law="events", text=f"event {event.seq} follows {last}")
                last = event.seq

        while True:
            node = await self.cluster.pick(self.job.via + 1, self.task)
            try:
                with suppress(MeshError, Died):
                    await self.cluster.call(node, follow)
            except Exception as error:  # noqa: BLE001 - a violation
                return self._broken("events", node.process.name, error)
            entry = await self.read(await self.cluster.pick(self.job.via + 1, self.task))
            if entry.firm and entry.over and not entry.cleaning:
                return entry.state
            await asyncio.sleep(AGAIN_S)
            if entry.over:
                await self.cluster.until(lambda: self.cluster.has_majorities)

    async def read(self, node: SimNode, *, with_events: bool = False) -> Entry:
        """Read the task with a new handle. The reading is ``firm`` if it cannot be that of a minority."""

        async def read(node: Node) -> dict[str, Any]:
            task = node.task(self.id)
            status = await task.refresh()
            found = {"state": status.state, "over": status.is_over, "cleaning": status.is_cleaning_up}
            if not status.is_over:
                return found | {"text": task.reason}
            try:
                result = await task.result()
                found |= {"path": result["path"], "intact": values.is_intact(result["value"], self.job.result)}
            except TaskFailed as failed:
                found |= {"state": failed.state, "error": failed.error}
            if with_events:
                found["children"] = {id: await _fate(node, id) for id in self._children}
                found["events"] = [(each.seq, each.state, each.value) async for each in node.task(self.id).events()]
            return found

        cluster, process, found = self.cluster, node.process.name, {}
        was_firm, outages = cluster.has_majorities, len(cluster.outages)
        try:
            found = await cluster.call(node, read, READ_S)
        except UnknownTask:
            found = {"state": "unknown", "over": True}
        except (MeshError, Died) as error:
            found = {"text": f"{type(error).__name__}: {error}"}
            if isinstance(error, KeepersUnreachable) and cluster.is_calm and cluster.has_lost_node:
                found |= {"state": "unknown", "over": True}  # a look-up that finds nothing cannot ask that node
        except Exception as error:  # noqa: BLE001 - a violation
            self._broken("read", process, error)
        firm = was_firm and cluster.has_majorities and len(cluster.outages) == outages
        self.ledger.note("read", self.task, process, firm=firm, calm=firm and cluster.is_calm, **found)
        return self.ledger.entries[-1]

    # -- answers, cancels and pauses ---------------------------------------------------------------------------------

    async def _answer(self, ask: Ask, name: str, via: int, fits: bool = True) -> None:
        node, fits = await self.cluster.pick(via, self.task), fits or ask.returns == "any"
        self._answers[name] += fits
        value = values.ANSWERS[ask.returns][1](self._answers[name]) if fits else values.UNFIT

        async def answer(node: Node) -> None:
            await node.task(self.id).answer(value, question=name)

        if await self._request("answer", node, answer, name, value=repr(value), fits=fits) in ("ok", "AlreadyAnswered"):
            self._answered.add(name)

    async def _answer_later(self, ask: Ask, name: str, answer: Answer) -> None:
        await self.cluster.sleep(answer.after)
        await self._answer(ask, name, answer.via, answer.fits)

    async def _insist(self, ask: Ask, name: str) -> None:
        """Answer until an answer counts. After an acknowledged answer or cancel the task must end without more help."""
        await self.cluster.sleep(1.0 + max((each.after for each in ask.answers), default=0.0))
        while not (name in self._answered or self.is_canceled or self.is_over):
            await self._answer(ask, name, self._answers[name])
            await asyncio.sleep(AGAIN_S)

    async def _command(self, command: str, via: int) -> str:
        node = await self.cluster.pick(via, self.task)
        return await self._request(command, node, lambda node: getattr(node.task(self.id), command)())

    async def _retry(self) -> None:
        """Until it is acknowledged or refused."""
        while True:
            if await self._command("retry", self.job.via) in ("ok", "UsageError", *REFUSALS):
                return
            await asyncio.sleep(AGAIN_S)

    async def _cancel(self, cancel: Cancel) -> None:
        await self.cluster.reach(cancel, self.task)
        if await self._command("cancel", cancel.via) == "ok":
            self.is_canceled = True

    async def _pause(self, pause: Pause) -> None:
        """A pause that has raised may take effect at any time, so then the task is resumed until it ends."""
        await self.cluster.reach(pause, self.task)
        is_certain = await self._command("pause", pause.via) == "ok"
        await self.cluster.sleep(pause.seconds)
        while not (self.is_over or self.is_canceled):
            if await self._command("resume", pause.via + 1) == "ok" and is_certain:
                return
            await asyncio.sleep(4 * AGAIN_S)
