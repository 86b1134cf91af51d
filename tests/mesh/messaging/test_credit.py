"""``publish_many`` waits for the subscriptions that are being read, and for nothing else."""

import asyncio
import os
from random import Random

import pytest

from gossamer import Closed, NodeConfig, ValueRefused
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.topics import credit
from gossamer.mesh.messaging.topics.direct_sender import DIRECT_ABOVE
from gossamer.sim import World

QUEUE_BYTES = 2 << 20
CONFIG = NodeConfig(messaging=MessagingConfig(subscription_bytes_max=QUEUE_BYTES))
PADDING = bytes(10_000)
COUNT = 3 * QUEUE_BYTES // len(PADDING)  # a burst that overflows the queue unless it is paced
SEEDS = range(int(os.environ.get("GOSSAMER_SEEDS", "4")))


def burst(count=COUNT, padding=PADDING):
    return [[number, padding] for number in range(count)]


class Reader:
    """Takes ``seconds`` for each message, and remembers the numbers that it has read from each sender."""

    def __init__(self, world, host, pattern, seconds=0.002, in_batches=False):
        self.subscription = host.node.subscribe(pattern)
        self.numbers = {}
        world.run_in(host, self.subscription.__aenter__())
        world.start_in(host, self.read(seconds, in_batches))

    async def read(self, seconds, in_batches):
        async for taken in self.subscription.batches() if in_batches else self.subscription:
            messages = taken if in_batches else [taken]
            for message in messages:
                self.numbers.setdefault(message.sender, []).append(message.body[0])
            await asyncio.sleep(seconds * len(messages))

    def has_all(self, world, publishers, count=COUNT):
        expected = {host.node.id: [*range(count)] for host in publishers}
        world.run_until(lambda: self.numbers == expected or self.subscription.dropped, within=600)
        return self.numbers == expected and not self.subscription.dropped


def start(world, count, config=CONFIG):
    hosts = world.spawn(count, config=config)
    for host in hosts:
        world.run_in(host, host.node.wait_for_members(count))
    world.run_for(3)
    return hosts


def seconds_to_publish(world, host, topic, **options):
    began = world.now
    world.run_in(host, host.node.publish_many(topic, burst(), **options), within=600)
    return world.now - began


@pytest.mark.parametrize("seed", SEEDS)
def test_no_reader_loses_a_message_however_slow_it_is(seed):
    rng = Random(seed)
    padding = bytes(rng.choice([300, 10_000, 200_000]))
    count = 2 * QUEUE_BYTES // (len(padding) + 160)

    async def publish(node, length, topics):
        bodies = burst(count, padding)
        for at in range(0, count, length):
            await node.publish_many(f"readings.{at // length % topics}", bodies[at : at + length])

    with World(seed) as world:
        hosts = start(world, rng.randint(1, 4))
        if len(hosts) > 2 and rng.random() < 0.3:
            world.partition(hosts[:1], hosts[1:2])  # these two need a relay
            world.run_for(10)
        if len(hosts) > 1 and rng.random() < 0.5:
            world.latency(0.002, least=rng.choice([0.001, 0.02]))
        readers = [
            Reader(world, rng.choice(hosts), "readings.*", rng.choice([0, 1, 8]) / count, rng.random() < 0.5)
            for _ in range(rng.randint(1, 2))
        ]
        publishers = rng.sample(hosts, rng.randint(1, len(hosts)))
        for host in publishers:
            world.start_in(host, publish(host.node, rng.choice([7, 1000, count]), rng.choice([1, 500])))
        assert all(reader.has_all(world, publishers, count) for reader in readers)


def test_a_subscriber_in_a_large_mesh_sets_the_pace():
    with World(1) as world:
        hosts = start(world, DIRECT_ABOVE + 2)
        reader = Reader(world, hosts[-1], "a")
        world.run_for(1)
        world.run_in(hosts[0], hosts[0].node.publish_many("a", burst()))
        assert reader.has_all(world, hosts[:1])


def test_a_program_publishes_what_it_reads_without_waiting_for_itself():
    async def forward(node, subscription):
        async for messages in subscription.batches():
            await node.publish_many("clean", [message.body for message in messages])

    with World(1) as world:
        one, other = start(world, 2)
        reader = Reader(world, other, "clean")
        raw = world.run_in(one, one.node.subscribe("raw").__aenter__())
        world.start_in(one, forward(one.node, raw))
        assert seconds_to_publish(world, one, "raw") < 5
        assert reader.has_all(world, [one])


def test_a_slow_reader_delays_only_calls_that_wait_on_its_topic():
    with World(1) as world:
        one, other = start(world, 2)
        Reader(world, other, "slow", seconds=1)
        waiting = world.start_in(one, one.node.publish_many("slow", burst()))
        world.run_for(1)
        assert seconds_to_publish(world, one, "other") < 1
        began = world.now
        world.run_in(one, one.node.publish("slow", [0]))
        world.run_in(one, one.node.publish_many("slow", burst(10), on_full="drop_oldest"))
        assert world.now - began < 1
        world.run_for(30)
        assert not waiting.done()


@pytest.mark.parametrize("is_own", [True, False])
def test_a_subscription_that_is_not_read_is_waited_for_only_once(is_own):
    with World(1) as world:
        one, other = start(world, 2)
        host = one if is_own else other
        unread = world.run_in(host, host.node.subscribe("a").__aenter__())
        assert 10 <= seconds_to_publish(world, one, "a") < 12
        world.run_for(5)
        assert seconds_to_publish(world, one, "a") < 1
        assert unread.dropped


def test_a_reader_may_take_longer_for_a_longer_batch():
    config = NodeConfig(messaging=MessagingConfig(subscription_bytes_max=QUEUE_BYTES, handler_s=5))
    with World(1) as world:
        one, other = start(world, 2, config)
        reader = Reader(world, other, "a", seconds=0.3, in_batches=True)
        seconds_to_publish(world, one, "a")
        assert reader.has_all(world, [one])


def test_a_reader_that_hangs_is_waited_for_as_long_as_a_handler(caplog):
    config = NodeConfig(messaging=MessagingConfig(subscription_bytes_max=QUEUE_BYTES, handler_s=30))
    with World(1) as world:
        one, other = start(world, 2, config)
        Reader(world, other, "a", seconds=10_000)
        assert 30 <= seconds_to_publish(world, one, "a") < 32
    (warning,) = [message for message in caplog.messages if "publish_many" in message]
    assert repr(other.name) in warning


@pytest.mark.parametrize("members", [2, 3])
@pytest.mark.parametrize("seconds", [1, 3, 40])
def test_a_reader_that_blocks_its_loop_loses_nothing(members, seconds):
    count = 3 * MessagingConfig().window_bytes // 2 // len(PADDING)  # more than it could fetch afterwards
    with World(1) as world:
        one, other, *_ = start(world, members)
        reader = Reader(world, other, "a")
        world.start_in(one, one.node.publish_many("a", burst(count)))
        world.run_until(lambda: reader.numbers)
        other.pause(seconds)
        assert reader.has_all(world, [one], count)


@pytest.mark.parametrize(("fault", "limit_s"), [("kill", 3), ("stop", 3), ("pause", 62)])
def test_a_subscriber_that_fails_is_no_longer_waited_for(fault, limit_s):
    with World(1) as world:
        one, other = start(world, 2)
        Reader(world, other, "a", seconds=1)
        publishing = world.start_in(one, one.node.publish_many("a", burst()))
        world.run_for(2)
        getattr(other, fault)()
        world.run_until(publishing.done, within=limit_s)
        assert seconds_to_publish(world, one, "a") < 1


def test_a_silent_member_without_a_subscription_is_not_waited_for():
    with World(1) as world:
        one, other = start(world, 2)
        seconds_to_publish(world, one, "a")
        other.pause()
        world.run_for(5)
        assert seconds_to_publish(world, one, "a") < 1


@pytest.mark.parametrize("seed", SEEDS)
def test_a_first_burst_waits_for_a_subscriber_that_has_just_fallen_silent(seed):
    rng = Random(seed)
    with World(seed) as world:
        one, other, *rest = start(world, rng.randint(2, 3))
        reader = Reader(world, other, "a")
        with world.partition([other], [one, *rest]):
            world.run_for(rng.uniform(0, 20))
            world.run_in(one, one.node.publish_many("small", [1, 2, 3]), within=5)
            world.start_in(one, one.node.publish_many("a", burst()))
            world.run_for(rng.uniform(3, 20))
        assert reader.has_all(world, [one])


@pytest.mark.parametrize("is_restart", [False, True])
def test_a_script_does_not_wait_for_a_member_that_was_down_before_it_began(is_restart):
    with World(1) as world:
        _, laptop, script = start(world, 3)
        script.stop()
        laptop.pause()
        world.run_for(100)
        if is_restart:
            script.restart()
        else:
            (script,) = world.spawn(1, data=None)
        assert seconds_to_publish(world, script, "a") < 5


def test_a_member_that_never_answers_is_waited_for_only_once(monkeypatch):
    monkeypatch.setattr(credit.Credit, "on_credit", lambda self, peer, answer: None)
    with World(1) as world:
        one, _ = start(world, 2)
        assert 60 <= seconds_to_publish(world, one, "a") < 62
        assert seconds_to_publish(world, one, "a") < 1


def test_a_cancelled_call_leaves_the_next_one_paced():
    async def publish(node):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.publish_many("a", burst()), 0.3)
        await asyncio.sleep(2)

    with World(1) as world:
        one, other = start(world, 2)
        reader = Reader(world, other, "a")
        world.run_in(one, publish(one.node))
        reader.numbers.clear()
        assert seconds_to_publish(world, one, "a") < 5
        assert reader.has_all(world, [one])


def test_a_stop_ends_the_wait():
    async def publish(node):
        publishing = asyncio.ensure_future(node.publish_many("a", burst()))
        await asyncio.sleep(1)
        await node.stop()
        with pytest.raises(Closed):
            await asyncio.wait_for(publishing, 1)

    with World(1) as world:
        one, other = start(world, 2)
        Reader(world, other, "a", seconds=1)
        world.run_in(one, publish(one.node))


@pytest.mark.parametrize("seed", SEEDS)
def test_scripts_that_start_publish_and_end_are_paced_together(seed):
    rng = Random(seed)
    runs = [1, 6, 14][seed % 3]  # the last have less than one frame of the largest size each
    count = COUNT // 2 // runs
    with World(seed) as world:
        server, *_ = start(world, rng.randint(1, 3))
        world.latency(rng.uniform(0.001, 0.05))
        reader = Reader(world, server, "readings", seconds=0.2)
        expected = {}
        for _ in range(runs):
            (script,) = world.spawn(1, data=None)
            expected[script.node.id] = [*range(count)]
            world.run_in(script, script.node.publish_many("readings", burst(count)), within=600)
            script.stop()
        world.run_until(lambda: reader.numbers == expected or reader.subscription.dropped, within=600)
        assert reader.numbers == expected


def test_a_private_topic_is_paced_and_outsiders_learn_no_pattern(monkeypatch):
    learned = {}
    on_credit = credit.Credit.on_credit

    def noting(self, peer, answer):
        learned.setdefault(bytes(answer.origin[:32]), set()).update(pattern for pattern, _ in answer.credits)
        on_credit(self, peer, answer)

    monkeypatch.setattr(credit.Credit, "on_credit", noting)
    with World(1, invited=True) as world:
        one, other, outsider = private_mesh(world)
        reader = Reader(world, other, "hr.pay")
        world.run_in(one, one.node.publish_many("hr.pay", burst()))
        world.run_in(outsider, outsider.node.publish_many("news", burst()))
        assert reader.has_all(world, [one])
        assert learned == {bytes(one.node.id): {"hr.pay"}, bytes(outsider.node.id): set()}


def private_mesh(world):
    """Return three members, of which the last is outside the private namespace "hr"."""
    hosts = start(world, 3)
    for host in hosts[:2]:
        world.grant(host.name, "namespace", "hr", at=hosts[0])
    world.make_private("hr", at=hosts[0])
    world.run_for(3)
    return hosts


@pytest.mark.parametrize("seed", SEEDS)
def test_a_grant_during_a_private_burst_applies_to_its_rest(seed):
    with World(seed, invited=True) as world:
        one, other, late = private_mesh(world)
        reader = Reader(world, other, "hr.pay", seconds=0.02)
        world.start_in(one, one.node.publish_many("hr.pay", burst()))
        world.run_for(Random(seed).uniform(0.1, 5))
        world.grant(late.name, "namespace", "hr", at=one)
        world.run_for(2)
        late_reader = Reader(world, late, "hr.pay")
        assert reader.has_all(world, [one])
        assert late_reader.subscription.dropped == 0
        numbers = late_reader.numbers[one.node.id]
        assert numbers == [*range(numbers[0], COUNT)]


def test_a_private_burst_is_refused_whole_if_one_envelope_is_too_large(monkeypatch):
    monkeypatch.setattr("gossamer.mesh.messaging.topics.envelopes.ENVELOPE_BYTES_MAX", 2 * len(PADDING))
    with World(1, invited=True) as world:
        one, other, _ = private_mesh(world)
        reader = Reader(world, other, "hr.pay")
        with pytest.raises(ValueRefused):
            world.run_in(one, one.node.publish_many("hr.pay", [*burst(20), [20, 2 * PADDING]]))
        world.run_for(3)
        assert not reader.numbers
