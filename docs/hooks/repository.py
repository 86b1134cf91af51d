"""A hook of MkDocs that adds what lies outside of ``docs/``: the pages at the repository's top, and the examples.

Links in the Markdown files are written for the repository. This hook points them at these pages.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

ROOT = Path(__file__).resolve().parents[2]
AT_THE_TOP = {"README.md": "README.md", "changelog.md": "CHANGELOG.md", "contributing.md": "CONTRIBUTING.md"}
WITHOUT_SIDEBARS = "---\nhide: [navigation, toc]\n---"  # source files are wider than the code of a page
LANGUAGES = {".html": "html", ".py": "python", ".service": "ini", ".toml": "toml", ".txt": "text"}


def on_files(files: Files, config: Any) -> None:
    for path in [*sorted((ROOT / "examples").iterdir()), ROOT / "deploy" / "systemd"]:
        sources = [each for each in (sorted(path.iterdir()) if path.is_dir() else [path]) if each.suffix in LANGUAGES]
        blocks = [
            f'````{LANGUAGES[each.suffix]} title="{each.relative_to(ROOT)}"\n{each.read_text(encoding="utf-8")}````'
            for each in sources
        ]
        if blocks:
            content = "\n\n".join([WITHOUT_SIDEBARS, f"# {path.name}", *blocks])
            files.append(File.generated(config, f"examples/{path.stem}.md", content=content))
    files.append(File.generated(config, "examples/README.md", content=_index_of_examples()))


def _index_of_examples() -> str:
    index = (ROOT / "examples/README.md").read_text(encoding="utf-8")
    return re.sub(r"\]\((\w+)(\.py)?\)", r"](\1.md)", index).replace("../docs/", "../")


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    if page.file.src_uri in AT_THE_TOP:
        markdown = (ROOT / AT_THE_TOP[page.file.src_uri]).read_text(encoding="utf-8").replace("](docs/", "](")
    markdown = markdown.replace("](CONTRIBUTING.md", "](contributing.md")
    markdown = markdown.replace("](CHANGELOG.md", "](changelog.md").replace("../CHANGELOG.md", "changelog.md")
    markdown = markdown.replace("../README.md", "README.md")
    markdown = re.sub(r"\.\./examples/(\w+)(\.py|\.md)?\)", r"examples/\1.md)", markdown)
    markdown = re.sub(r"\.\./deploy/systemd/[\w.]+", "examples/systemd.md", markdown)
    return re.sub(r"^\|.*$", _table_row, markdown, flags=re.M)


def _table_row(row: re.Match[str]) -> str:
    """GitHub needs a backslash before a bar in the code of a table. Python-Markdown would print that backslash."""
    return re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), row[0])
