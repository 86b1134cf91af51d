"""Finds the leading zeros that Excel shows for a number, as in postal codes and phone numbers.

openpyxl does not apply formats. Their syntax is in ECMA-376, part 1, section 18.8.31.
"""

import operator
import re
from functools import lru_cache
from typing import NamedTuple

FORMATS_CACHED = 256

# A quoted text, an escaped character, a space or a filling, a colour or condition, or else a single character.
_TOKEN = re.compile(r'"[^"]*"|[\\_*].|\[[^\]]*\]|General|.', re.IGNORECASE | re.DOTALL)
_CONDITION = re.compile(r"\[(<=|>=|<>|<|>|=) *(-?\d+(?:\.\d+)?) *\]")
_COMPARISONS = {
    "<": operator.lt, "<=": operator.le, "=": operator.eq, "<>": operator.ne, ">=": operator.ge, ">": operator.gt,
}  # fmt: skip
_PLACEHOLDERS = ("0", "#", "?", "general")


class _Section(NamedTuple):
    """The part of a format for some numbers. It shows ``zeros``, and then at least ``digits`` before the point."""

    condition: tuple[str, float] | None
    zeros: int
    digits: int


def padded(number: float, number_format: str) -> str:
    """``number`` in Python's notation, with the leading zeros of its format. Separators and units are left out."""
    text = repr(number)
    section = _section_for(number, _sections(number_format))
    if section is None or (not section.zeros and section.digits <= 1) or "e" in text:
        return text
    whole, point, fraction = text.removeprefix("-").partition(".")
    return "-" * (number < 0) + "0" * section.zeros + whole.zfill(section.digits) + point + fraction


def _section_for(number: float, sections: list[_Section]) -> _Section | None:
    # Unless they have conditions, the sections are for positive numbers, negative ones and zero.
    implied = {1: [], 2: [(">=", 0.0)]}.get(len(sections), [(">", 0.0), ("<", 0.0)])
    for index, section in enumerate(sections):
        condition = section.condition or (implied[index] if index < len(implied) else None)
        if condition is None or _COMPARISONS[condition[0]](number, condition[1]):
            return section
    return None


@lru_cache(FORMATS_CACHED)
def _sections(number_format: str) -> list[_Section]:
    parts: list[list[str]] = [[]]
    for token in _TOKEN.findall(number_format.lower()):
        if token == ";":
            parts.append([])
        else:
            parts[-1].append(token)
    return [_section(tokens) for tokens in parts if "@" not in tokens][:3]  # "@" stands for a text


def _section(tokens: list[str]) -> _Section:
    found = next(filter(None, map(_CONDITION.fullmatch, tokens)), None)
    condition = (found[1], float(found[2])) if found else None
    whole = tokens[: tokens.index(".")] if "." in tokens else tokens
    places = [index for index, token in enumerate(whole) if token in _PLACEHOLDERS]
    # Percentages, exponents, fractions and thousands show other digits than the value has.
    is_scaled = "%" in tokens or "e" in tokens or {"/", "?"} <= {*tokens} or (places and "," in whole[places[-1] :])
    if is_scaled or not places:
        return _Section(condition, 0, 0)
    # Left of a forced digit, all places are filled: 0# shows 5 as 05.
    forced = "".join(whole[index] for index in places if whole[index] != "general").lstrip("#?")
    literal = "".join(token for token in whole[: places[0]] if token[0] not in "[_*")
    prefix = "".join(filter(str.isdigit, literal))
    return _Section(condition, 0 if prefix.strip("0") else len(prefix), len(forced))
