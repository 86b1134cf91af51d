"""The table recipes print what their page shows, and behave as it says when two nodes write concurrently."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from gossamer import Duplicate
from tests.mesh.extensions.observe.web.page_nodes import served
from tests.test_docs import blocks

*RECIPES, DATA_FRAME, DATETIMES = (text for _, text in blocks("docs/guides/table-recipes.md"))


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(program: str, capsys: pytest.CaptureFixture[str]) -> SimpleNamespace:
    """Check what ``program`` prints, and return its names."""
    names = {"__name__": __name__}
    local = program.replace('Node("desk",', 'Node("desk", listen="127.0.0.1:0", discovery=False,')
    exec(compile(local, "recipes", "exec", dont_inherit=True), names)
    assert capsys.readouterr().out.splitlines() == re.findall(r"# -> (.*)", program)
    return SimpleNamespace(**names)


def test_the_recipes_find_what_concurrent_writes_leave(capsys: pytest.CaptureFixture[str]) -> None:
    page = run("".join(RECIPES), capsys)

    def add_user(node, email: str) -> str:
        return page.users_of(node).add(page.User(email))

    async def scenario(desk, tablet) -> None:
        ann = add_user(desk, "ann")
        note = desk.table("notes", page.Note).add(page.Note(add_user(desk, "ben"), "old"))
        await desk.space().confirm("all", timeout=None)
        with pytest.raises(Duplicate):
            add_user(tablet, "ann")

        # Nothing is awaited between these writes, so neither node sees those of the other.
        for node in (desk, tablet):
            add_user(node, "cy")
            page.rewrite(node, note, node.name)
        page.delete_user(desk, ann)
        assert list(page.users_of(desk).deleted()) == [ann]
        orphan = tablet.table("notes", page.Note).add(page.Note(ann, "late"))
        await tablet.space().confirm("all", timeout=None)

        assert [set(group.ids) for group in await desk.duplicates()] == [set(page.users_of(desk).where(email="cy"))]
        assert await desk.sql(page.ORPHANS) == [{"_id": orphan}]
        assert {row["new"] for row in await desk.sql("SELECT new FROM history")} == {desk.name, tablet.name}

    async def main() -> None:
        async with served(Path.cwd(), names=("ann", "ben")) as mesh:
            await scenario(*mesh.nodes)

    asyncio.run(main())


def test_pandas_reads_an_empty_result_and_mixed_datetimes(capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("pandas")
    run(RECIPES[0] + DATA_FRAME + DATETIMES, capsys)
