"""Text files are Unicode, or have the encoding that the user names. The borders of their blocks change nothing."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt.core.decoding import InvalidText, decode_blocks, decode_text

UNICODE = ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
TEXT = "id;name\r\n1;Jiří Dvořák\r2;\u010a\u0d0a🔑\n"  # in UTF-16, two of its letters contain the bytes of line ends


def blocks_of(raw: bytes, size: int) -> list[bytes]:
    return [raw[start : start + size] for start in range(0, len(raw), size)]


@pytest.mark.parametrize("encoding", UNICODE)
@pytest.mark.parametrize("marks", range(3))
def test_each_form_of_unicode_is_read_without_its_byte_order_marks(encoding: str, marks: int) -> None:
    raw = ("\ufeff" * marks + TEXT).encode(encoding)
    assert decode_text(raw) == decode_text(raw, encoding) == TEXT
    for size in range(1, 9):
        assert "".join(decode_blocks(blocks_of(raw, size))) == TEXT


@pytest.mark.parametrize("text", ["", "a", "ab", "abc", "a\ufeff"])
def test_a_very_short_file_is_read(text: str) -> None:
    assert decode_text(text.encode()) == "".join(decode_blocks(blocks_of(text.encode(), 1))) == text


@pytest.mark.parametrize("name", ["utf-16", "UTF32"])
def test_a_named_encoding_without_a_byte_order_is_that_of_windows(name: str) -> None:
    assert decode_text("秘密".encode(name).removeprefix("".encode(name)), name) == "秘密"


@given(st.sampled_from(UNICODE), st.sampled_from(["", "\ufeff"]), st.integers(1, 50), st.sampled_from(["", "a\nb\n"]))
def test_invalid_bytes_are_refused_with_their_line(encoding: str, mark: str, size: int, rest: str) -> None:
    raw = f"{mark}{TEXT}secret\udc00{rest}".encode(encoding, "surrogatepass")
    with pytest.raises(InvalidText, match=r"^line 4 is not valid UTF-[-\w]+$"):
        list(decode_blocks(blocks_of(raw, size)))


@pytest.mark.parametrize("encoding", UNICODE)
def test_a_file_that_ends_inside_a_character_is_refused(encoding: str) -> None:
    with pytest.raises(InvalidText, match="line 2"):
        decode_text("one\nž".encode(encoding)[:-1])
