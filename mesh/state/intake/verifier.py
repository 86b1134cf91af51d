"""Verifies the signatures of received frames, and passes the frames on in the order of their arrival.

A signature takes about 40 us. A few frames are verified on the event loop. Larger groups go to a thread, which runs in
parallel because the check releases the GIL. A small frame on an idle node skips the queue, to save a turn of the loop.
"""

from collections import deque
from collections.abc import Callable

from msgspec import Struct

from gossamer.mesh.base.state_config import FRAME_OPERATIONS, OPERATION_BYTES, TURN_NS_MAX, StateConfig
from gossamer.transport.base import Env
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import Mesh, NodeId, Suite
from gossamer.transport.link import QUIET_NS

Done = Callable[[], None]
LONE_OPERATIONS = 16  # a frame with at most this many operations may skip the queue; it takes about 0.1 ms


class Pending(Struct, eq=False):
    """A received frame that waits to be verified and accepted."""

    frame: SignedFrame
    peer: NodeId
    done: Done  # returns the flow-control credit to its link
    is_genuine: bool = False  # its signature is valid
    is_delivered: bool = False  # the application has received it


class Verifier:
    """A queue of received frames. The flow-control credit of the links bounds its size."""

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
        self._env = env
        self._mesh = mesh
        self._config = config
        self._accept = accept  # receives every frame, including one with a wrong signature
        self._is_ready = is_ready  # while it returns False, this frame and all later ones wait
        self._give_way_ns = give_way_ns  # returns the pause after a full turn of work
        self._queue: deque[Pending] = deque()  # not verified yet
        self._checked: deque[Pending] = deque()  # verified, and not accepted yet
        self.senders: dict[NodeId, int] = {}  # the number of waiting frames from each peer
        self._waiting: dict[bytes, None] = {}  # the digests of all waiting frames, so that none is verified twice
        self._is_verifying = False  # a group is on a thread; one at a time keeps the order
        self._is_armed = False  # a turn is scheduled
        self._accepted_ns = -QUIET_NS  # when a frame last skipped the queue, or a gathered group was accepted
        self.gather_ns = 0  # for how long after that further frames are gathered into one group
        self._is_closed = False

    def __contains__(self, frame: SignedFrame) -> bool:
        return frame.digest in self._waiting

    @property
    def is_handing_on(self) -> bool:
        """Whether more frames are about to be accepted."""
        return bool(self._checked)

    def is_quiet(self, frame: SignedFrame) -> bool:
        """Whether ``frame`` may skip the queue: it is small, no frame waits, and none was accepted just now."""
        return (
            not self._is_armed
            and not self._waiting
            and frame.count <= LONE_OPERATIONS
            and self._env.mono() - self._accepted_ns >= (self.gather_ns or QUIET_NS)
        )

    def put(self, pending: Pending, *, now: bool = True) -> None:
        """Queue a frame. If ``now`` is true and the frame may skip the queue, it is accepted within this call."""
        if self._is_closed:
            return
        frame = pending.frame
        if now and not self._waiting and self.is_quiet(frame) and self._is_ready(frame):
            self._is_armed = True  # a frame that arrives during ``accept`` must not overtake this one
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
        """Process the waiting frames in the next turn of the event loop, or after a pause."""
        if not self._is_armed:
            self._is_armed = True
            self._env.call_at(self._due_ns() + pause_ns, self._turn)

    def _due_ns(self) -> int:
        """Return the time for the next turn: now, unless a group is still being gathered."""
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
        mesh = self._mesh
        suite = self._env.suite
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
        """Pass verified frames to ``accept``, until the operations or the time for this turn are used up."""
        checked = self._checked
        senders = self.senders
        left = self._config.apply_ops_per_turn
        began = self._env.mono()
        if checked and self.gather_ns:
            self._accepted_ns = began
        while checked and left > 0:
            pending = checked[0]
            frame = pending.frame
            peer = pending.peer
            if not self._is_ready(frame):
                return  # the receiver calls ``wake`` when it is ready
            checked.popleft()
            del self._waiting[frame.digest]
            count = senders[peer]
            if count > 1:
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
        """Discard the waiting frames, and accept no more."""
        self._is_closed = True
        self._queue.clear()
        self._checked.clear()
        self._waiting.clear()
        self.senders.clear()


def _check(group: list[Pending], mesh: Mesh, suite: Suite) -> None:
    for pending in group:
        pending.is_genuine = pending.frame.is_authentic(mesh, suite)
