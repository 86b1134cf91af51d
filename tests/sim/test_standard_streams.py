"""What a host's process does to its standard streams leaves those of the test usable."""

import gc
import io
import sys

import pytest

from gossamer.sim import World


@pytest.mark.parametrize("buffer_of", [lambda stream: stream.buffer, lambda stream: stream.detach()])
def test_a_wrapper_of_the_output_does_not_close_that_of_the_test(buffer_of, monkeypatch):
    def main():
        sys.stdout = io.TextIOWrapper(buffer_of(sys.stdout), encoding="utf-8")
        print("app", flush=True)

    written = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(written))
    with World() as world:
        world.host("app", main)
    del world
    gc.collect()
    print("test", flush=True)
    assert written.getvalue().split() == [b"app", b"test"]
