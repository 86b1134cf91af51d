"""Decodes the text files that users give: Unicode in any of its forms, or the encoding that the user names.

Anything else is refused. Code pages use the same bytes for different letters, so a guess would silently turn
"Dvořák" into "Dvoøák". Line ends stay as they are, since a cell of a table may contain them.
"""

import codecs
import json
from collections.abc import Iterable, Iterator

BOM = "\ufeff"
HEAD_BYTES = 4  # tell the forms of Unicode apart


class InvalidText(UnicodeError):
    """``line`` of a file is not valid in ``encoding``. The message has no content, since a file may be a secret."""

    def __init__(self, line: int, encoding: str) -> None:
        super().__init__(line, encoding)
        self.line = line
        self.encoding = encoding

    def __str__(self) -> str:
        return f"line {self.line} is not valid {self.encoding}"


class TextDecoder:
    """Decodes one file, block by block. Without ``encoding``, it is UTF-8, UTF-16 or UTF-32.

    ``errors`` is as for ``bytes.decode``. Byte-order marks at the start are removed. With ``keep_bom``, only the codec
    removes one, as UTF-16 does.
    """

    def __init__(self, encoding: str | None = None, *, errors: str = "strict", keep_bom: bool = False) -> None:
        self._encoding = encoding
        self._errors = errors
        self._strips_bom = not keep_bom  # until the text has begun
        self._head = b""  # the first bytes, until there are enough to choose the decoder
        self._decoder: codecs.IncrementalDecoder | None = None
        self._line = 1
        self._ends_with_cr = False

    def decode(self, block: bytes, *, final: bool = False) -> str:
        """Return the text that ``block`` completes. Raises ``InvalidText``."""
        if self._decoder is None:
            block = self._head + block
            if len(block) < HEAD_BYTES and not final:
                self._head = block
                return ""
            self._encoding = _codec_for(block[:HEAD_BYTES], self._encoding)
            self._decoder = codecs.getincrementaldecoder(self._encoding)(self._errors)
        state = self._decoder.getstate()
        try:
            text = self._decoder.decode(block, final)
        except UnicodeDecodeError as wrong:
            # Lines are counted in the text, since in UTF-16 the byte of a line end is also a part of other characters.
            self._decoder.setstate(state)
            undecoded = len(wrong.object) - wrong.start
            self._count_lines(self._decoder.decode(block[:-undecoded]))
            raise InvalidText(self._line, str(self._encoding).removesuffix("-sig").upper()) from None
        self._count_lines(text)
        if self._strips_bom:
            text = text.lstrip(BOM)
            self._strips_bom = not text
        return text

    def _count_lines(self, text: str) -> None:
        """A line ends with LF, CR LF, or the CR of Excel for the Mac."""
        if not text:
            return
        self._line += text.count("\n")
        if "\r" in text:
            self._line += text.count("\r") - text.count("\r\n")
        if self._ends_with_cr and text.startswith("\n"):
            self._line -= 1
        self._ends_with_cr = text.endswith("\r")


def decode_text(raw: bytes, encoding: str | None = None, *, errors: str = "strict", keep_bom: bool = False) -> str:
    """Decode a whole file with ``TextDecoder``. Raises ``InvalidText``."""
    return TextDecoder(encoding, errors=errors, keep_bom=keep_bom).decode(raw, final=True)


def decode_blocks(blocks: Iterable[bytes], encoding: str | None = None, *, errors: str = "strict") -> Iterator[str]:
    """Decode a file of any size with ``TextDecoder``. No yielded block is empty. Raises ``InvalidText``."""
    decoder = TextDecoder(encoding, errors=errors)
    yield from filter(None, map(decoder.decode, blocks))
    if rest := decoder.decode(b"", final=True):
        yield rest


def _codec_for(head: bytes, named: str | None) -> str:
    if not named:
        return json.detect_encoding(head)
    # Python's decoders for a stream refuse UTF-16 and UTF-32 without a byte-order mark. Windows writes those.
    name = codecs.lookup(named).name
    has_bom = head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE))
    return f"{name}-le" if name in ("utf-16", "utf-32") and not has_bom else named
