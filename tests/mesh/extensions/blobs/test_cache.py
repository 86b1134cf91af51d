"""A reader keeps the blobs that it has read lately."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from gossamer import NodeConfig, StateConfig, UnknownBlob
from gossamer.sim import World
from mesh.extensions.blobs.download import Download


def test_only_blobs_that_were_not_read_lately_are_downloaded(monkeypatch: pytest.MonkeyPatch) -> None:
    downloads = []
    parts = Download.parts

    def counted(download: Download) -> Any:
        downloads.append(download)
        return parts(download)

    monkeypatch.setattr(Download, "parts", counted)
    data = {name: Random(name).randbytes(500_000 if name == "L" else 200_000) for name in "abcL"}
    with World(seed=1) as world:
        writer, reader = world.spawn(2, config=NodeConfig(state=StateConfig(blob_cache_bytes_max=450_000)))
        refs = {name: world.run(writer.node.blobs.put(value, copies=1)) for name, value in data.items()}
        missed = ""
        for name in "abaLLcab":
            downloads.clear()
            assert world.run(reader.node.blobs.get(refs[name])) == data[name]
            missed += name if downloads else "-"
        assert missed == "ab-LLc-b"
        world.run(writer.node.blobs.delete(refs["b"]))
        with pytest.raises(UnknownBlob):
            world.run(reader.node.blobs.get(refs["b"]))
