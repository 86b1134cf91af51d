"""The folders of ``crdt`` lie one above the other: each imports only those below it, also for types."""

from __future__ import annotations

import pytest

from tests.test_source_rules import imports, located, sources

BELOW = {"core": (), "sequence": ("core",), "types": ("core", "sequence"), "engine": ("core", "sequence", "types")}


@pytest.mark.parametrize("folder", BELOW)
def test_a_folder_imports_those_below_it(folder: str) -> None:
    allowed = tuple(f"crdt.{each}" for each in (folder, *BELOW[folder]))
    wrong = [
        located(path, line, name)
        for path in sources(f"crdt/{folder}/*")
        for line, name in imports(path, for_types=True)
        if name.startswith("crdt") and not f"{name}.".startswith(tuple(f"{each}." for each in allowed))
    ]
    assert not wrong, "\n".join(wrong)
