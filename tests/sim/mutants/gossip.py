"""Breakages of what nodes tell each other: pushes, asks, repair, probes, discovery."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from gossamer.mesh.base.messages import Graft, Want
from gossamer.mesh.base.wire import KindUnknown
from gossamer.mesh.core import runtime
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.core.serving import Serving
from gossamer.mesh.protocol import effects as do
from gossamer.mesh.protocol.antientropy import AntiEntropy
from gossamer.mesh.protocol.logs import Logs
from gossamer.mesh.protocol.plumtree import Announcements, Plumtree
from gossamer.mesh.protocol.roster import Roster
from gossamer.mesh.protocol.stack import Stack
from gossamer.mesh.protocol.swim import Swim
from gossamer.transport.base import SECOND
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.errors import PeerFault
from gossamer.transport.lanes import Lanes
from tests.sim.mutants.mutant import mutant


@mutant("rolling-restart", 2)
def anti_entropy_not_armed_after_restart() -> Iterator[None]:
    """A node that was started a second time neither compares vectors nor looks after what it lacks."""
    init, handle = Stack.__init__, AntiEntropy.handle

    def marked(self: Any, *args: Any, incarnation: int = 1, **options: Any) -> None:
        init(self, *args, incarnation=incarnation, **options)
        self.repair.is_dead = incarnation > 1

    def deaf(self: Any, event: Any, now: int) -> Any:
        if self.is_dead and not isinstance(event, do.LinkClosed | do.Held | do.Forked | do.Leave):
            return []
        return handle(self, event, now)

    with patch.object(Stack, "__init__", marked), patch.object(AntiEntropy, "handle", deaf):
        yield


@mutant("detour", 3)
def graft_ignored() -> Iterator[None]:
    """Whoever asks for a frame he was only told of is not answered."""
    on_message = Plumtree._on_message

    def deaf(self: Any, peer: Any, message: Any, now: int) -> Any:
        return [] if isinstance(message, Graft) else on_message(self, peer, message, now)

    with patch.object(Plumtree, "_on_message", deaf):
        yield


@mutant("split", 2)
def want_ignored() -> Iterator[None]:
    """Whoever asks for the frames it lacks is not answered."""
    on_message = Plumtree._on_message

    def deaf(self: Any, peer: Any, message: Any, now: int) -> Any:
        return [] if isinstance(message, Want) else on_message(self, peer, message, now)

    with patch.object(Plumtree, "_on_message", deaf):
        yield


@mutant("detour", 3)
def nobody_is_told_of_frames() -> Iterator[None]:
    """Lazy peers hear nothing: no ihave is ever sent."""
    with patch.object(Announcements, "note", lambda self, peers, slot, now: []):
        yield


@mutant("withholding", 10)
def liar_asked_for_ever() -> Iterator[None]:
    """A holder that was passed over is not put at the end of the line."""

    def pump(self: Any, now: int) -> list[Any]:
        out: list[Any] = []
        for slot in list(self.queue):
            tries = self.queue.pop(slot)
            holders = sorted(self._logs.holders(slot))
            if slot in self._logs.asked or not holders:
                continue
            peer, upto = max(holders)
            self._logs.ask(peer, slot, upto, now, tries)
            out.append(do.Send(peer, Want(slot.stream, slot.origin, self._logs.head(slot).seq)))
        return out + self.schedule_sweep()  # type: ignore[no-any-return]

    with patch.object(AntiEntropy, "_pump", pump):
        yield


@mutant("overload", 1)
def credit_never_returned() -> Iterator[None]:
    """What was read is never given back to the sender as credit."""
    with patch.object(Lanes, "consumed", lambda self, lane, size: False):
        yield


@mutant("thundering-heal", 2)
def asks_never_settle() -> Iterator[None]:
    """What was asked for counts as asked for when it has come."""
    with patch.object(Logs, "_settle", lambda self, slot, seq: None):
        yield


@mutant("hiccup", 5)
def refutation_at_the_old_incarnation() -> Iterator[None]:
    """Who is doubted says so again, without raising its incarnation."""

    def refute(self: Any, incarnation: int, now: int) -> Any:
        return self.publish(self.incarnation, now)

    with patch.object(Roster, "_refute", refute):
        yield


@mutant("calm", 1, by="to reach all nodes")
def nothing_is_pushed() -> Iterator[None]:
    """A write waits until the next comparison finds it: nobody pushes."""
    with patch.object(Serving, "push", lambda self, held, peers: None):
        yield


@mutant("calm", 1, by=r"messages for \d+ writes")
def everybody_is_probed_all_the_time() -> Iterator[None]:
    """A neighbour that said nothing for 20 ms is probed, instead of after 400."""
    init = Swim.__init__

    def restless(self: Any, identity: Any, mesh: Any, config: Any, *args: Any, **options: Any) -> None:
        prober = replace(config.prober, quiet_ms=20)
        init(self, identity, mesh, replace(config, prober=prober), *args, **options)

    with patch.object(Swim, "__init__", restless):
        yield


@mutant("version-mix", 1, by="links were reopened|connected did not hold")
def unknown_kinds_end_links() -> Iterator[None]:
    """A message of a kind that is not known counts as a broken rule."""
    decode = runtime.decode

    def strict(peer: Any, raw: bytes) -> Any:
        try:
            return decode(peer, raw)
        except KindUnknown:
            raise PeerFault(peer, "a link message must be known") from None

    with patch.object(runtime, "decode", strict):
        yield


@mutant("mdns-alone", 1, by="everybody sees everybody did not hold")
def hints_of_mdns_are_dropped() -> Iterator[None]:
    """What only zeroconf finds is not dialled."""
    hint = Runtime.hint

    def deaf(self: Any, heard: Any) -> None:
        if heard.source != "mdns":
            hint(self, heard)

    with patch.object(Runtime, "hint", deaf):
        yield


@mutant("partial-views", 20, by="connected did not hold", first=13)
def evicted_links_stay_listed() -> Iterator[None]:
    """Who dialled a link goes on listing it when the other end has let it go."""
    ended = Dialer._ended

    def keep(self: Any, link: Any, cause: str) -> None:
        ended(self, link, cause)
        if cause == "evicted" and link.dialed and link.peer not in self._links and len(self._links) < 4:
            self._links[link.peer], self._since[link.peer] = link, self._env.mono()

    with patch.object(Dialer, "_ended", keep):
        yield


@mutant("split", 1, by="converged did not hold within 5 s")
def repair_takes_its_time() -> Iterator[None]:
    """Who is asked for frames sends them six seconds later."""
    serve = Serving.serve

    def later(self: Any, *what: Any) -> None:
        self._env.call_at(self._env.mono() + 6 * SECOND, lambda: serve(self, *what))

    with patch.object(Serving, "serve", later):
        yield
