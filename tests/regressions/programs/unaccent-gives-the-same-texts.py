"""`unaccent` removes Latin and Greek accents, and keeps other scripts, also in long texts."""

import unicodedata

from gossamer import Node

KEPT = ["한국어" * 100, "がぎぐ" * 100, "हिन्दी " * 100, "שָׁלוֹם" * 100, "😀" * 200, "ø ł", ""]
CASES = {"Crème brûlée " * 50: "Creme brulee " * 50, "Việt άλφα": "Viet αλφα", "e\u0301" * 300: "e" * 300}
CASES |= {unicodedata.normalize("NFD", text): unicodedata.normalize("NFC", text) for text in KEPT}
with Node("shop", discovery=False) as node:
    for text, expected in CASES.items():
        assert node.sql("SELECT unaccent(?) AS text", text) == [{"text": expected}], text[:20]
