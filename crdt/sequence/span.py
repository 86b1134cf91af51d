"""The unit in which a sequence keeps its elements, and its packed form.

A span takes about 170 B as an object. Packed with its neighbours, it takes about 12 B besides its content.
"""

import zlib
from typing import Any, TypeAlias

import msgspec

Element: TypeAlias = int  # ``number << INDEX_BITS | actor``, valid in this replica only; 0 stands for none
# The first elements of the spans at one edge: 0, one element, or a list of several in their order.
Children: TypeAlias = int | list[int]

_WINDOW = -9  # zlib's smallest window, without a header: a leaf is small, and never leaves this process


class Span(msgspec.Struct, array_like=True, eq=False, gc=False):  # there are many, so the collector must not track them
    """Adjacent elements of one actor with consecutive numbers. Each is the right child of the one before it.

    A span refers to no other object of its sequence, so it can be packed without them.
    """

    first: Element
    size: int
    content: Any  # a str or a list; None for tombstones
    parent: int  # the ``Edge`` of the first element
    live: bool = True  # false for tombstones
    left: Children = 0  # of the first element
    right: Children = 0  # of the last element
    leaf: int = 0  # the number of its leaf

    def copy(self) -> Span:
        content = self.content[:] if self.live else None
        left = self.left[:] if type(self.left) is list else self.left
        right = self.right[:] if type(self.right) is list else self.right
        return Span(self.first, self.size, content, self.parent, self.live, left, right, self.leaf)


def as_list(children: Children) -> list[Element]:
    if isinstance(children, list):
        return children
    return [children] if children else []


def as_children(elements: list[Element]) -> Children:
    if len(elements) > 1:
        return elements
    return elements[0] if elements else 0


def pack(spans: list[Span]) -> tuple[bytes, Any]:
    """Return the spans as bytes, and their content in one piece, or None. The spans cannot be used afterwards."""
    pieces = []
    for span in spans:
        if span.live:
            pieces.append(span.content)
            span.content = None
    # For so few bytes, the fixed code and a small table halve the time, and add a tenth to the size.
    compressor = zlib.compressobj(1, wbits=_WINDOW, memLevel=2, strategy=zlib.Z_FIXED)
    packed = compressor.compress(_encode(spans)) + compressor.flush()
    if not pieces:
        return packed, None
    if type(pieces[0]) is str:
        return packed, "".join(pieces)
    return packed, [value for piece in pieces for value in piece]


def unpack(packed: bytes, content: Any) -> list[Span]:
    """The reverse of ``pack``. It changes neither argument."""
    spans = _decode(zlib.decompress(packed, _WINDOW))
    if content is not None:
        at = 0
        for span in spans:
            if span.live:
                span.content = content[at : at + span.size]
                at += span.size
    return spans


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Span]).decode
