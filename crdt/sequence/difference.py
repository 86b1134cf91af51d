"""Compares two texts word by word, and returns the edits between them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from difflib import SequenceMatcher
from typing import TypeAlias

Edit: TypeAlias = tuple[int, int, str]  # begin and end in the old text, and what is there now
STEPS_MAX = 10_000_000  # of comparing, about a second; what was not compared by then is taken as replaced whole

# Scripts that put no spaces between words.
_UNSPACED = (
    r"\u0e00-\u109f"  # Thai, Lao, Tibetan, Myanmar
    r"\u1780-\u17ff\u1950-\u1aaf\u1b00-\u1b7f"  # Khmer, Tai scripts, Buginese, Balinese
    r"\u3005-\u312f\u31a0-\u31ff\uff66-\uff9f"  # kana, Bopomofo
    r"\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"  # Han
    r"\ua000-\ua4cf\ua980-\ua9ff\uaa60-\uaadf"  # Yi, Javanese, more of Myanmar, Tai Viet
)

_words = re.compile(r"\w+|\s|[^\w\s]").findall


def _lines(text: str) -> list[str]:
    return text.splitlines(keepends=True)


def _unspaced_letters(text: str) -> list[str]:
    """Each letter of a script without spaces, and the runs of other text between them."""
    return re.findall(f"[^{_UNSPACED}]+|.", text)  # compiled on first use, since that takes milliseconds


def difference(old: str, new: str) -> list[Edit]:
    """Edits that make ``new`` of ``old``, in ascending order.

    It compares lines, then the words of changed lines, and then letters where a script has no spaces. Of a changed word
    only what is between its equal ends is replaced, so that two people may correct two letters of it.
    """
    edits: list[Edit] = [(0, len(old), new)]
    steps = STEPS_MAX
    for split in (_lines, _words, _unspaced_letters):
        finer: list[Edit] = []
        for begin, end, text in edits:
            inside, steps = _compared(split(old[begin:end]), split(text), steps)
            finer += [(begin + low, begin + high, part) for low, high, part in inside]
        edits = finer
    return [_trimmed(old, *edit) for edit in edits]


def _trimmed(old: str, begin: int, end: int, text: str) -> Edit:
    """The same edit without the letters that it would only write again. Where these are less than half, it is another
    word, and stays one edit."""
    head, tail = _equal_ends(old[begin:end], text)
    if 2 * (head + tail) < max(end - begin, len(text)):
        return begin, end, text
    return begin + head, end - tail, text[head : len(text) - tail]


def _compared(one: list[str], other: list[str], steps: int) -> tuple[list[Edit], int]:
    """The same of two texts that were taken apart, in so many steps; and how many are left."""
    edits: list[Edit] = []
    common, steps = _common(one, other, steps)
    at = to = begin = 0  # parts gone through of either, and code points of ``one``
    for a, b, size in [*sorted(common), (len(one), len(other), 0)]:
        end = begin + sum(map(len, one[at:a]))
        if at < a or to < b:
            edits.append((begin, end, "".join(other[to:b])))
        at, to = a + size, b + size
        begin = end + sum(map(len, one[a:at]))
    return edits, steps


def common_runs(one: list[str], other: list[str]) -> list[tuple[int, int, int]]:
    """The runs that both lists have, in ascending order: the start in each, and the length."""
    runs, _ = _common(one, other, STEPS_MAX)
    return sorted(runs)


def _common(one: list[str], other: list[str], steps: int) -> tuple[list[tuple[int, int, int]], int]:
    """Runs that both have: where in either, and how long. Both ends, then the longest between, then beside that."""
    head, tail = _equal_ends(one, other)
    found = [(0, 0, head), (len(one) - tail, len(other) - tail, tail)]
    matcher, often = SequenceMatcher(None, one, other, autojunk=False), Counter(other)
    ranges = [(head, len(one) - tail, head, len(other) - tail)]
    for a, b, c, d in ranges:
        needed = b - a + sum([often[part] for part in one[a:b]])
        if needed > steps:
            continue
        steps -= needed
        at, to, size = matcher.find_longest_match(a, b, c, d)
        if size:
            found.append((at, to, size))
            ranges += (a, at, c, to), (at + size, b, to + size, d)
    return found, steps


def _equal_ends(one: Sequence[str], other: Sequence[str]) -> tuple[int, int]:
    """How much of both is equal at the beginning, and at the end behind that."""
    head, shorter = 0, min(len(one), len(other))
    while head < shorter and one[head] == other[head]:
        head += 1
    tail = 0
    while tail < shorter - head and one[-1 - tail] == other[-1 - tail]:
        tail += 1
    return head, tail
