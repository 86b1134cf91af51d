"""A hook of MkDocs that ranks the guides above the long lists in search results.

A word in a heading weighs a thousand times as much as one in the text, and the generated reference has three quarters
of all headings. So "load csv" would find ``load_seed`` first. An exact name is still found, since few pages have it.
"""

from __future__ import annotations

from typing import Any

LISTS = {
    "architecture.md",
    "changelog.md",
    "concepts/bugs-found.md",
    "contributing.md",
    "design.md",
    "reference/commands.md",
    "reference/errors.md",
    "reference/wire-format.md",
}
LIST_BOOST = 0.01


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    if page.file.generated_by or page.file.src_uri in LISTS:
        page.meta["search"] = {"boost": LIST_BOOST}
    return markdown
