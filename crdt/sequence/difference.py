"""Diffs two versions of a text into small edits. Unlike a full replacement, these merge with concurrent edits."""

import re
from collections import Counter
from collections.abc import Sequence
from difflib import SequenceMatcher

type Edit = tuple[int, int, str]  # begin and end in the old text, and the replacement
STEPS_MAX = 10_000_000  # comparisons, about a second. What is left to compare after that is replaced as a whole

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
    """Return the edits that turn ``old`` into ``new``, in ascending order.

    It compares lines, then the words of changed lines, and then letters where a script has no spaces. A changed word
    keeps its equal prefix and suffix, so that two people can correct different letters of it.
    """
    edits: list[Edit] = [(0, len(old), new)]
    if new and not old:
        return edits  # splitting it into words would take fifty times its memory
    steps = STEPS_MAX
    for split in (_lines, _words, _unspaced_letters):
        finer: list[Edit] = []
        for begin, end, text in edits:
            inside, steps = _compare(split(old[begin:end]), split(text), steps)
            finer += [(begin + low, begin + high, part) for low, high, part in inside]
        edits = finer
    return [_trim(old, *edit) for edit in edits]


def _trim(old: str, begin: int, end: int, text: str) -> Edit:
    """Narrow an edit to what differs, by leaving out the prefix and suffix that the old and the new text share.

    If they share less than half, the new text counts as another word, and the edit replaces the old one whole.
    """
    head, tail = _equal_ends(old[begin:end], text)
    if 2 * (head + tail) < max(end - begin, len(text)):
        return begin, end, text
    return begin + head, end - tail, text[head : len(text) - tail]


def _compare(old: list[str], new: list[str], steps: int) -> tuple[list[Edit], int]:
    """Return the edits between two texts that are split into tokens, and how many of the ``steps`` are left."""
    edits: list[Edit] = []
    runs, steps = _common(old, new, steps)
    old_done = 0  # tokens
    new_done = 0
    begin = 0  # code points of the old text
    for old_start, new_start, size in [*sorted(runs), (len(old), len(new), 0)]:
        end = begin + sum(map(len, old[old_done:old_start]))
        if old_done < old_start or new_done < new_start:
            edits.append((begin, end, "".join(new[new_done:new_start])))
        old_done = old_start + size
        new_done = new_start + size
        begin = end + sum(map(len, old[old_start:old_done]))
    return edits, steps


def common_runs(one: list[str], other: list[str]) -> list[tuple[int, int, int]]:
    """The runs that both lists have, in ascending order: the start in each, and the length."""
    runs, _ = _common(one, other, STEPS_MAX)
    return sorted(runs)


def _common(old: list[str], new: list[str], steps: int) -> tuple[list[tuple[int, int, int]], int]:
    """Return the common runs, unsorted, and how many of the ``steps`` are left.

    It takes the equal prefix and suffix, then the longest match between them, and repeats on both sides of that.
    """
    head, tail = _equal_ends(old, new)
    runs = [(0, 0, head), (len(old) - tail, len(new) - tail, tail)]
    matcher = SequenceMatcher(None, old, new, autojunk=False)
    occurrences = Counter(new)
    queue = [(head, len(old) - tail, head, len(new) - tail)]
    for old_begin, old_end, new_begin, new_end in queue:
        cost = old_end - old_begin + sum([occurrences[token] for token in old[old_begin:old_end]])
        if cost > steps:
            continue
        steps -= cost
        old_start, new_start, size = matcher.find_longest_match(old_begin, old_end, new_begin, new_end)
        if size:
            runs.append((old_start, new_start, size))
            queue.append((old_begin, old_start, new_begin, new_start))
            queue.append((old_start + size, old_end, new_start + size, new_end))
    return runs, steps


def _equal_ends(one: Sequence[str], other: Sequence[str]) -> tuple[int, int]:
    """Return the lengths of the equal prefix, and of the equal suffix of the rest."""
    shorter = min(len(one), len(other))
    head = 0
    while head < shorter and one[head] == other[head]:
        head += 1
    tail = 0
    while tail < shorter - head and one[-1 - tail] == other[-1 - tail]:
        tail += 1
    return head, tail
