"""Does what the functions of this folder decide: the one place where they write, send, wait or use a thread."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, assert_never

from mesh.base.errors import SpaceReadOnly
from mesh.state.disk.journal import nothing
from mesh.state.replica import actions as do
from mesh.state.replica import bridge, rebuilding, revocation
from mesh.state.replica.actions import Action, Actions
from mesh.transport.base import Cut, Put, Thread

if TYPE_CHECKING:
    from mesh.state.replica.replica import Replica


class Performer:
    """Of one space. What has to wait goes on in a plain callback, not in a task."""

    def __init__(self, replica: Replica) -> None:
        self._replica, self._services = replica, replica.services
        self._began_ns = 0  # when a function last went on after waiting

    def perform(self, actions: Actions, answer: object = None) -> None:
        """Do each, then let the function that asked for it go on: at once, or when what it waits for is there."""
        is_over = True
        while is_over:
            try:
                action = actions.throw(answer) if isinstance(answer, BaseException) else actions.send(answer)
            except StopIteration:
                return
            answer = None
            try:
                is_over = self._do(action, actions)
            except Exception as wrong:  # noqa: BLE001 - raised in the function, which knows what to do
                answer = wrong

    def _go_on(self, actions: Actions, answer: object = None) -> None:
        if not self._replica.writer.is_closed:
            self._began_ns = self._services.env.mono()
            self.perform(actions, answer)

    def _do(self, action: Action, actions: Actions) -> bool:
        """Whether it is done. If not, ``actions`` go on later."""
        replica, services, writer = self._replica, self._services, self._replica.writer
        match action:
            case do.Write(puts, cuts):
                services.journal.append(puts, cuts, saved=nothing)
            case do.Sweep(cuts):
                services.sweeper.sweep(cuts)
            case do.Feed(event):
                services.feed(event)
            case do.Tell(fact):
                services.tell(fact)
            case do.TellDropped(reason):
                services.tell_dropped(reason)
            case do.Notify(events):
                replica.emit(events)
                replica.doc.reconcile()
            case do.Send(peer, message):
                services.send(peer, message)
            case do.Spread(message):
                services.spread(replica.name, message)
            case do.Seal():
                writer.seal()
            case do.Discard():
                writer.discard()
            case do.Refuse(reason, first, last):
                writer.fail(SpaceReadOnly(replica.title, reason, first, last))
            case do.FailConfirms():
                writer.undone.add()
            case do.FailFlushes(error):
                writer.fail_flushes(error)
            case do.EndFlushes():
                writer.end_flushes()
            case do.Durable(slot):
                services.on_durable(slot.stream, [slot.origin])
            case do.Reindex():
                replica.indexes.wake()
            case do.Rebuild(is_forced):
                self.perform(rebuilding.follow(replica.state, is_forced=is_forced))
            case do.Review():
                self.perform(revocation.review(replica.state))
            case do.Bridge():
                self.perform(bridge.needed(replica.state))
            case do.Offer(frame, sender):
                replica.offer(frame, sender)
            case do.Retry(origins):
                replica.retry(origins)
            case do.Start(others):
                self.perform(others)
            case do.Pause(pause_ns):
                services.env.call_at(services.env.mono() + pause_ns, partial(self._go_on, actions))
                return False
            case do.GiveWay():
                return self._do(do.Pause(services.journal.give_way_ns(self._began_ns)), actions)
            case do.TransactionEnd(key):
                if writer.open_transaction is not None:
                    writer.defer(key, partial(self._go_on, actions))
                    return False
            case do.Work(function):
                services.env.offload(function, partial(self._go_on, actions), Thread.LONG)
                return False
            case do.Save(puts):
                self._save(puts, partial(self._go_on, actions))
                return False
            case do.Keep(puts, cuts):
                self._keep(puts, cuts, partial(self._go_on, actions))
                return False
            case _:
                assert_never(action)
        return True

    def _save(self, puts: Sequence[Put], go_on: Callable[..., None]) -> None:
        self._services.journal.append(puts, saved=go_on, lost=go_on)

    def _keep(self, puts: Sequence[Put], cuts: Sequence[Cut], go_on: Callable[..., None]) -> None:
        self._services.journal.append(puts, cuts, saved=go_on)
        if cuts:
            self._services.journal.retry_soon()
