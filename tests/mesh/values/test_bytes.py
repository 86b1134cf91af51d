"""The bytes of values stay those of 0.3, and the extended form has the bounds of the canonical one."""

import json
import math
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw

from gossamer import ValueRefused
from gossamer.mesh.extensions.consensus.recipes.values import encode_value, pack_value
from gossamer.mesh.extensions.tasks.journal import entries, values
from gossamer.mesh.integrations.brokers import bodies
from gossamer.mesh.messaging.content.body import encode_body
from gossamer.mesh.state.store import encode_record
from gossamer.transport import codec
from gossamer.transport.codec import CONTAINERS_MAX, DEPTH_MAX, VALUE_BYTES_MAX, decode_value
from tests.mesh.values.samples import SAMPLES

GOLDEN = json.loads(Path(__file__).with_name("golden.json").read_text())  # written by 0.3, for each sample that it took


def step_entry(value: Any, wanted: Any) -> bytes:
    result = values.encode_result(value, wanted)
    return entries.encode(entries.StepCompleted("s", Raw(result.raw), (), 1, 2, result.reading))


ENCODERS = {
    "message": lambda value, _: encode_body(value),
    "record": lambda value, _: encode_record(value),
    "key": encode_value,
    "lock": lambda value, _: pack_value(value),
    "step": step_entry,
    "fingerprint": lambda value, _: values.fingerprint(value),
}


@pytest.mark.parametrize("carrier", ENCODERS)
def test_what_the_previous_release_took_has_the_same_bytes(carrier: str) -> None:
    assert {name: ENCODERS[carrier](*SAMPLES[name]).hex() for name in GOLDEN[carrier]} == GOLDEN[carrier]


def nested(depth: int) -> Any:
    return (nested(depth - 1),) if depth else 1


BEYOND_THE_BOUNDS = {
    "deep value": {1: nested(DEPTH_MAX)},
    "deep key": {nested(DEPTH_MAX): 1},
    "many containers": {1: [[]] * CONTAINERS_MAX},
    "large": {1: bytes(VALUE_BYTES_MAX)},
    "keys with one hash": dict.fromkeys(product((-1, -2), repeat=9)),
}


@pytest.mark.parametrize("name", BEYOND_THE_BOUNDS)
def test_sender_and_receiver_refuse_what_is_beyond_the_bounds(name: str) -> None:
    with pytest.raises(ValueRefused):
        encode_body(BEYOND_THE_BOUNDS[name])
    with pytest.raises(ValueRefused):
        decode_value(msgpack.packb(BEYOND_THE_BOUNDS[name]), extended=True)


MALFORMED = {
    "a text twice as a key": "82a16101a16102",
    "a key twice": "8201010102",
    "a long form": "81cc0101",
    "a dict as a key": "818001",
    "an extension": "8101d40100",
    "a timestamp": "8101d6ff00000000",
    "a length that is only claimed": "8101ddffffffff",
    "a very deep key": "81" + "91" * 1000 + "0101",
}


@pytest.mark.parametrize("name", MALFORMED)
def test_bytes_that_no_sender_writes_are_refused(name: str) -> None:
    with pytest.raises(ValueRefused):
        decode_value(bytes.fromhex(MALFORMED[name]), extended=True)


@given(st.integers(0, 20), st.binary(max_size=3))
def test_damaged_bytes_are_refused_or_are_those_of_a_value(at: int, damage: bytes) -> None:
    whole = msgpack.packb({2: math.nan, (1, "a"): [None, {b"": 1}]})
    raw = whole[:at] + damage + whole[at + 1 :]
    with suppress(ValueRefused):
        assert msgpack.packb(decode_value(raw, extended=True)) == raw


def test_a_bridge_has_json_for_each_key_that_a_topic_carries() -> None:
    body, _ = bodies.encode([{1: 1, 1.5: 2, None: 3, False: 4, (1, "a"): 5, b"a": 6}, {None: 1, "null": 2}])
    assert json.loads(body) == [
        {"1": 1, "1.5": 2, "null": 3, "false": 4, '[1,"a"]': 5, "YQ==": 6},
        [[None, 1], ["null", 2]],
    ]


def test_only_the_extended_form_has_unsorted_keys() -> None:
    raw = codec.encode_value({"b": 1, "a": 2}, keep_order=True)
    assert [*decode_value(raw, extended=True)] == ["b", "a"]
    with pytest.raises(ValueRefused, match="not canonical"):
        decode_value(raw)
