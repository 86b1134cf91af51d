"""Verifies the signatures of received frames in groups, outside of the event loop, and keeps their order."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from msgspec import Struct

from mesh.base.state_config import FRAME_OPERATIONS, OPERATION_BYTES, TURN_NS_MAX, StateConfig
from mesh.transport.base import Env
from mesh.transport.frame import SignedFrame
from mesh.transport.identity import Mesh, NodeId, Suite
from mesh.transport.link import QUIET_NS

Done = Callable[[], None]
LONE_OPERATIONS = 16  # a frame of so few that comes after a quiet moment is not made to wait for the next turn: 0.1 ms


class Pending(Struct, eq=False):
    """A frame that waits for its turn; ``done`` gives its link the credit back. ``is_told``: the application has it."""

    frame: SignedFrame
    peer: NodeId
    done: Done
    is_genuine: bool = False
    is_told: bool = False


class Verifier:
    """A queue of frames in the order they came. Its bound is the links' credit, which ``done`` gives back.

    Verifying costs about 40 us a frame: one or two are checked on the loop at once, more go off it as one piece of
    work (the signature check leaves the interpreter, so the loop really runs meanwhile). ``accept`` then gets them one
    by one, as many operations a loop turn as ``config`` says; while ``is_ready`` says no, they wait, and after a full
    turn for ``give_way_ns``. A small frame that comes after a quiet moment goes all the way within ``put``; what comes
    right behind it is gathered until the turn ends, or with ``gather_ns`` until so long after the last was accepted.
    """

    __slots__ = (
        "_accept", "_accepted_ns", "_checked", "_config", "_env", "_give_way_ns", "_is_armed", "_is_closed",
        "_is_ready", "_is_verifying", "_mesh", "_queue", "_waiting", "gather_ns", "senders",
    )  # fmt: skip

    def __init__(
        self,
        env: Env,
        mesh: Mesh,
        config: StateConfig,
        *,
        accept: Callable[[Pending], None],
        is_ready: Callable[[SignedFrame], bool],
        give_way_ns: Callable[[int], int] = lambda began_ns: 0,
    ) -> None:
        self._env, self._mesh, self._config = env, mesh, config
        self._accept, self._is_ready, self._give_way_ns = accept, is_ready, give_way_ns
        self._queue: deque[Pending] = deque()
        self._checked: deque[Pending] = deque()
        self.senders: dict[NodeId, int] = {}  # whose frames wait, and how many
        self._waiting: dict[bytes, None] = {}  # digests of what is in either, so that nothing is verified twice
        self._is_verifying = False
        self._is_armed = False
        self._accepted_ns = -QUIET_NS  # when a frame last went all the way at once, or gathered ones did
        self.gather_ns = 0
        self._is_closed = False

    def __contains__(self, frame: SignedFrame) -> bool:
        return frame.digest in self._waiting

    @property
    def is_handing_on(self) -> bool:
        """Whether more frames are about to be accepted."""
        return bool(self._checked)

    def is_quiet(self, frame: SignedFrame) -> bool:
        """Whether ``frame`` comes alone: small, with nothing before it here."""
        return (
            not self._is_armed and not self._waiting and frame.count <= LONE_OPERATIONS
            and self._env.mono() - self._accepted_ns >= (self.gather_ns or QUIET_NS)
        )  # fmt: skip

    def put(self, pending: Pending, *, now: bool = True) -> None:
        """Take a frame; ``accept`` gets it, within this call if it comes alone and ``now`` is true, or later."""
        if self._is_closed:
            return
        frame = pending.frame
        if now and not self._waiting and self.is_quiet(frame) and self._is_ready(frame):
            self._is_armed = True  # one within the other would overtake it
            try:
                pending.is_genuine = frame.is_authentic(self._mesh, self._env.suite)
                self._accept(pending)
            finally:
                self._is_armed = False
                self._accepted_ns = self._env.mono()
                if self._waiting:
                    self.wake()
            return
        self._waiting[frame.digest] = None
        self.senders[pending.peer] = self.senders.get(pending.peer, 0) + 1
        self._queue.append(pending)
        if not self._is_armed and not (self._is_verifying and self.gather_ns):
            self.wake()

    def wake(self, pause_ns: int = 0) -> None:
        """Go on at the next turn of the loop or after a pause, with all that came until then."""
        if not self._is_armed:
            self._is_armed = True
            self._env.call_at(self._due_ns() + pause_ns, self._turn)

    def _due_ns(self) -> int:
        """When to go on: now, unless a group is still being gathered."""
        if self._checked or len(self._queue) >= self._config.verify_group_max:
            return self._env.mono()
        return max(self._env.mono(), self._accepted_ns + self.gather_ns)

    def _turn(self) -> None:
        self._is_armed = False
        if self._is_closed:
            return
        if not self._is_verifying and self._queue and not (self.gather_ns and self._checked):
            self._verify()
        self._hand_on()

    def _verify(self) -> None:
        config = self._config
        group = [self._queue.popleft() for _ in range(min(len(self._queue), config.verify_group_max))]
        mesh, suite = self._mesh, self._env.suite
        if len(group) <= config.verify_inline_max:
            _check(group, mesh, suite)
            self._checked.extend(group)
            return
        self._is_verifying = True

        def on_checked(outcome: BaseException | None) -> None:
            self._is_verifying = False
            if outcome is not None:
                raise outcome
            self._checked.extend(group)
            self.wake()

        self._env.offload(lambda: _check(group, mesh, suite), on_checked)

    def _hand_on(self) -> None:
        checked, senders, left = self._checked, self.senders, self._config.apply_ops_per_turn
        began = self._env.mono()
        if checked and self.gather_ns:
            self._accepted_ns = began
        while checked and left > 0:
            pending = checked[0]
            frame, peer = pending.frame, pending.peer
            if not self._is_ready(frame):
                return  # whoever was not ready calls ``wake``
            checked.popleft()
            del self._waiting[frame.digest]
            if (count := senders[peer]) > 1:
                senders[peer] = count - 1
            else:
                del senders[peer]
            left -= FRAME_OPERATIONS + frame.count + len(frame.raw) // OPERATION_BYTES
            self._accept(pending)
            if checked and self._env.mono() - began >= TURN_NS_MAX:
                left = 0
        if checked or (self._queue and not self._is_verifying):
            self.wake(self._give_way_ns(began) if left <= 0 else 0)

    def close(self) -> None:
        """Take and hand on nothing more."""
        self._is_closed = True
        self._queue.clear()
        self._checked.clear()
        self._waiting.clear()
        self.senders.clear()


def _check(group: list[Pending], mesh: Mesh, suite: Suite) -> None:
    for pending in group:
        pending.is_genuine = pending.frame.is_authentic(mesh, suite)
