"""A delta expands to exactly the block that it was made from."""

import zlib

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt.core.block_deltas import decode_delta, delta_of, encode_delta
from gossamer.crdt.core.blocks import BlockEntry, encode_entries, position_of

CONTENTS = st.dictionaries(st.text("abc", max_size=3), st.sampled_from([b"x", b"y" * 50]), min_size=1)


def block_of(contents):
    return encode_entries(sorted(BlockEntry(position_of(key), key, 1, body) for key, body in contents.items()))


@given(CONTENTS, st.lists(CONTENTS, max_size=3))
def test_a_delta_expands_to_its_block_and_names_only_useful_sources(contents, others):
    sources = {bytes([number]): block_of(other) for number, other in enumerate(others)}
    sharing = {bytes([number]) for number, other in enumerate(others) if other.items() & contents.items()}
    delta = delta_of(block_of(contents), sources, sources.__getitem__)
    if not sharing:
        assert delta is None
        return
    assert {source.digest for source in delta.sources} <= sharing
    assert decode_delta(encode_delta(delta)).expand(sources.__getitem__) == block_of(contents)
    assert len(encode_delta(delta)) <= delta.size + 8


def test_a_block_that_another_zlib_has_compressed_gets_no_delta():
    raw = block_of({"a": b"x" * 100, "b": b"y"})
    keys, flags, compressed, format = msgspec.msgpack.decode(raw)
    foreign = msgspec.msgpack.encode((keys, flags, zlib.compress(zlib.decompress(compressed), 0), format))
    assert delta_of(raw, [b"old"], lambda digest: raw) is not None
    assert delta_of(foreign, [b"old"], lambda digest: raw) is None
