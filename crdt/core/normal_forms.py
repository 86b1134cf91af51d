"""Unicode normalisation for untrusted text. ``unicodedata`` sorts a run of marks in quadratic time, holding the GIL."""

import re
import unicodedata
from itertools import groupby
from typing import Literal

# This matches every character that decomposes into marks alone. Of those, only two halfwidth ones count as letters.
_LONG_RUN = re.compile(r"(?:[^\w\x00-\x7f]|[\uff9e\uff9f]){32,}")


def normalize(form: Literal["NFC", "NFD", "NFKC"], text: str) -> str:
    """Return the same as ``unicodedata.normalize``, which takes linear time once the long runs are sorted."""

    def sort_marks(run: re.Match[str]) -> str:
        parts = (unicodedata.normalize("NFKD" if form == "NFKC" else "NFD", character) for character in run[0])
        groups = groupby("".join(parts), key=lambda character: unicodedata.combining(character) > 0)
        return "".join("".join(sorted(group, key=unicodedata.combining)) for _, group in groups)

    return text if text.isascii() else unicodedata.normalize(form, _LONG_RUN.sub(sort_marks, text))
