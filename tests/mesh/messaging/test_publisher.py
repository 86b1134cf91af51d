"""When this node's messages are signed: what is urgent with the loop's next turn, a burst of it together, the rest in
company."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.topics.publisher import Publisher
from gossamer.transport.base import Lane
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import LOG_BYTES, Identity, Mesh, NodeId
from tests.fake_env import FakeEnv, FastSuite

MESH = Mesh("test", b"t" * 8, b"i" * 16, None)
ME = Identity(b"k" * 32, FastSuite())
CONFIG = MessagingConfig(seal_items=8)


class Neighbour:
    """A link whose lane is as full as the test says."""

    peer = NodeId(b"n" * 32)

    def __init__(self) -> None:
        self.waiting = 0

    def queued(self, lane: Lane) -> int:
        return self.waiting


class Services:
    """A publisher, its neighbour and the frames it signed."""

    def __init__(self) -> None:
        self.env = FakeEnv(1)
        self.neighbour = Neighbour()
        self.frames: list[SignedFrame] = []
        self.publisher = Publisher(
            self.env, ME, MESH, CONFIG, stream="s", log=bytes(LOG_BYTES), outlets=lambda: [self.neighbour],
            route=lambda items, first: 0, sealed=self.frames.append, drop=lambda reason, count: None,
        )  # fmt: skip
        self.env.run_for(0.01)
        self.taken = 0

    def put(self, *, urgent: bool) -> None:
        """Publish one; a publisher that lets others go first gets its turn of the loop."""
        self.taken += 1
        publishing = self.publisher.publish(bytes((self.taken & 0x7F,)), "wait", urgent)
        while True:
            try:
                publishing.send(None)
            except StopIteration:
                return
            self.turn()

    def turn(self) -> None:
        """The loop comes round; no time passes."""
        self.env.run_for(0)

    @property
    def signed(self) -> int:
        return sum(frame.count for frame in self.frames)


def test_an_urgent_message_is_signed_with_the_next_turn_and_all_that_waits_with_it() -> None:
    room = Services()
    room.put(urgent=False)
    room.turn()
    room.put(urgent=False)
    room.turn()
    assert room.signed == 1  # the second waits for company
    room.put(urgent=True)
    room.turn()
    assert [frame.count for frame in room.frames] == [1, 2]


def test_a_burst_of_urgent_messages_costs_one_signature_and_no_time() -> None:
    room = Services()
    for _ in range(2):
        for _ in range(7):
            room.put(urgent=True)
        room.turn()
    assert [frame.count for frame in room.frames] == [7, 7]


def test_an_urgent_message_waits_for_room_like_any_other_and_goes_when_there_is() -> None:
    room = Services()
    room.neighbour.waiting = CONFIG.lane_bytes + 1
    room.put(urgent=True)
    room.turn()
    assert room.signed == 0
    room.neighbour.waiting = 0
    room.env.run_for(CONFIG.linger_ms / 1000)
    assert room.signed == 1


@settings(max_examples=150, deadline=None)
@given(steps=st.lists(st.sampled_from(["urgent", "normal", "turn", "time", "full", "room"]), max_size=40))
def test_nothing_urgent_outlasts_its_turn_and_all_is_signed_once_in_order(steps: list[str]) -> None:
    room = Services()
    owed = 0  # up to the last urgent message
    had_room = True  # since the last time
    small = 0  # frames of this turn that are not full
    for step in steps:
        frames, has_capacity = len(room.frames), not room.neighbour.waiting
        match step:
            case "urgent":
                room.put(urgent=True)
                owed = room.taken
            case "normal":
                room.put(urgent=False)
            case "full" | "room":
                room.neighbour.waiting = (CONFIG.lane_bytes + 1) * (step == "full")
                had_room &= step == "room"
            case "turn" | "time":
                small = 0
                room.env.run_for(0 if step == "turn" else 0.002)
                had_room |= step == "time" and has_capacity
                assert not (had_room and has_capacity) or room.signed >= owed
        small += sum(frame.count < CONFIG.seal_items for frame in room.frames[frames:])
        assert small <= 1 + (step == "time")
    room.neighbour.waiting = 0
    room.env.run_for(1.0)
    assert room.signed == room.taken
    assert b"".join(frame.body[1:] for frame in room.frames) == bytes(each & 0x7F for each in range(1, room.taken + 1))
