"""Members of older releases, in a simulated world."""

from __future__ import annotations

from typing import Any

import pytest

from mesh.protocol import record


@pytest.fixture
def version_1(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes whose names begin with "old" show protocol version 1."""

    def sign(*arguments: Any, name: str, **options: Any) -> record.MemberRecord:
        with monkeypatch.context() as patch:
            if name.startswith("old"):
                patch.setattr(record, "PROTOCOL_VERSION", 1)
            return record.sign(*arguments, name=name, **options)

    monkeypatch.setattr("mesh.protocol.roster.sign", sign)
