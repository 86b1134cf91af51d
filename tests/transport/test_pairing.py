"""The exchange of pairing: who gets the grant, what counts as a try, and what a recording shows."""

from __future__ import annotations

import os
from collections.abc import Callable

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.transport.identity import Identity
from gossamer.transport.pairing import Code, JoinerExchange, MemberExchange, PairingFailed, new_code, read_code

DIGITS, WRONG = "04718265", "04718266"
SECRET = "the secret of a shop"
TEN_MINUTES_MS = 600_000
MEMBER, JOINER, OTHER = (Identity(bytes([number]) * 32) for number in (1, 2, 3))

Relay = Callable[[int, bytes], bytes]  # gets the number of a message, and returns what arrives


def a_code() -> Code:
    return Code(DIGITS, 0, mesh="shop", grant=SECRET)


def exchange(code: Code, digits: str, now_ms: int = 0, relay: Relay = lambda number, raw: raw) -> str:
    """The grant that the joiner gets."""
    member = MemberExchange(code, MEMBER, os.urandom, now_ms)
    try:
        joiner = JoinerExchange(digits, relay(0, member.offer), JOINER, "laptop", os.urandom)
        reply = member.receive(relay(1, joiner.start), now_ms)
        proof = joiner.prove(relay(2, reply))
        return joiner.open(relay(4, member.receive(relay(3, proof), now_ms)))
    finally:
        member.close()


def outcome(code: Code, digits: str, now_ms: int = 0, relay: Relay = lambda number, raw: raw) -> str:
    try:
        return exchange(code, digits, now_ms, relay)
    except PairingFailed as failed:
        return failed.reason


def begun(code: Code, digits: str) -> tuple[MemberExchange, bytes]:
    """An exchange that waits for the proof, and that proof."""
    member = MemberExchange(code, MEMBER, os.urandom, 0)
    joiner = JoinerExchange(digits, member.offer, JOINER, "laptop", os.urandom)
    return member, joiner.prove(member.receive(joiner.start, 0))


def test_a_code_is_good_for_one_machine() -> None:
    code = a_code()
    assert [outcome(code, digits) for digits in (WRONG, WRONG, DIGITS, DIGITS)] == [
        "wrong-code", "wrong-code", SECRET, "used",
    ]  # fmt: skip


def test_a_code_ends_after_three_wrong_tries() -> None:
    code = a_code()
    assert [outcome(code, digits) for digits in (WRONG, WRONG, WRONG, DIGITS)] == [*["wrong-code"] * 3, "no-tries"]


def test_a_code_ends_after_ten_minutes_also_during_an_exchange() -> None:
    assert outcome(a_code(), DIGITS, TEN_MINUTES_MS - 1) == SECRET
    assert outcome(a_code(), DIGITS, TEN_MINUTES_MS) == "expired"
    member, proof = begun(a_code(), DIGITS)
    with pytest.raises(PairingFailed, match="expired"):
        member.receive(proof, TEN_MINUTES_MS)


def test_an_exchange_counts_when_it_begins_and_an_offer_does_not() -> None:
    code = a_code()
    waiting = [MemberExchange(code, MEMBER, os.urandom, 0) for _ in range(5)]
    waiting.pop().close()
    starts = [JoinerExchange(WRONG, member.offer, JOINER, "laptop", os.urandom).start for member in waiting]
    for member, start in zip(waiting[:3], starts, strict=False):
        member.receive(start, 0)
    with pytest.raises(PairingFailed, match="no-tries"):
        waiting[3].receive(starts[3], 0)
    assert code.end(0) is None  # one of the three may still be right
    for member in waiting:
        member.close()
    assert code.end(0) == "no-tries"


def test_of_two_right_exchanges_at_once_only_one_gets_the_grant() -> None:
    code = a_code()
    (first, first_proof), (second, second_proof) = begun(code, DIGITS), begun(code, DIGITS)
    second.receive(second_proof, 0)
    with pytest.raises(PairingFailed, match="used"):
        first.receive(first_proof, 0)


def test_one_exchange_takes_one_proof() -> None:
    member, proof = begun(a_code(), DIGITS)
    with pytest.raises(PairingFailed, match="wrong-code"):
        member.receive(msgpack.packb([11, bytes(32), bytes(64)]), 0)
    with pytest.raises(PairingFailed):
        member.receive(proof, 0)


def test_a_recording_has_neither_secret_nor_code_and_cannot_be_replayed() -> None:
    recorded: list[bytes] = []
    assert exchange(a_code(), DIGITS, relay=lambda number, raw: recorded.append(raw) or raw) == SECRET
    whole = b"".join(recorded)
    for hidden in (SECRET.encode(), DIGITS.encode(), int(DIGITS).to_bytes(4), int(DIGITS).to_bytes(4, "little")):
        assert hidden not in whole
    assert outcome(a_code(), WRONG, relay=lambda number, raw: recorded[number] if number % 2 else raw) == "wrong-code"


def test_the_offer_is_the_same_for_every_code() -> None:
    codes = [Code(digits, 0, mesh="shop", grant=digits) for digits in (DIGITS, WRONG)]
    assert len({MemberExchange(code, MEMBER, os.urandom, 0).offer for code in codes}) == 1


@pytest.mark.parametrize(
    ("number", "field", "value"), [(0, 1, bytes(OTHER.id)), (0, 2, "other"), (1, 1, bytes(OTHER.id)), (1, 2, "other")]
)
def test_the_grant_is_bound_to_both_keys_and_names(number: int, field: int, value: object) -> None:
    def relay(at: int, raw: bytes) -> bytes:
        message = msgpack.unpackb(raw)
        if at == number:
            message[field] = value
        return msgpack.packb(message)

    code = a_code()
    assert outcome(code, DIGITS, relay=relay) == "wrong-code"
    assert code.end(0) is None


def test_a_joiner_needs_the_key_that_it_names() -> None:
    impostor = Identity(os.urandom(32))
    impostor.id = JOINER.id
    member = MemberExchange(a_code(), MEMBER, os.urandom, 0)
    joiner = JoinerExchange(DIGITS, member.offer, impostor, "laptop", os.urandom)
    with pytest.raises(PairingFailed, match="bad-proof"):
        member.receive(joiner.prove(member.receive(joiner.start, 0)), 0)


@settings(max_examples=30, deadline=None)
@given(number=st.integers(0, 4), at=st.integers(0, 200), bit=st.integers(0, 7))
def test_a_changed_bit_ends_the_exchange_without_a_grant(number: int, at: int, bit: int) -> None:
    def relay(position: int, raw: bytes) -> bytes:
        changed = bytearray(raw)
        changed[at % len(raw)] ^= (position == number) << bit
        return bytes(changed)

    with pytest.raises(PairingFailed):
        exchange(a_code(), DIGITS, relay=relay)


@pytest.mark.parametrize("spake", [b"B" + bytes(32), b"A" + bytes(32), b"A\x01" + bytes(31), b"A\x02" + bytes(31)])
def test_a_message_that_spake2_refuses_costs_a_try(spake: bytes) -> None:
    code = a_code()
    start = msgpack.packb([9, bytes(JOINER.id), "laptop", spake])
    assert outcome(code, DIGITS, relay=lambda number, raw: start if number == 1 else raw) == "malformed"
    assert code.tries_left == 2


def test_a_code_has_eight_digits_however_it_is_typed() -> None:
    assert new_code(bytes) == "00000000"
    assert read_code(" 0471-8265 ") == read_code("0471 8265") == DIGITS
    for wrong in ("4718265", "047182650", "0471826x", "०४७१८२६५"):
        with pytest.raises(ValueError, match="8 digits"):
            read_code(wrong)
