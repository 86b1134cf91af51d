"""The options that ``run`` passes on to the processes that it starts."""

from __future__ import annotations

import pytest

from gossamer.mesh.cli.commands.nodes import up
from gossamer.mesh.extensions.agents.cli.commands import _as_typed


@pytest.mark.parametrize("flag", ["--audit", "--no-audit", "--no-discovery"])
def test_a_flag_is_passed_on_as_it_was_typed(flag: str) -> None:
    with up.make_context("up", [flag]) as context:
        assert _as_typed(context.params) == [flag]
