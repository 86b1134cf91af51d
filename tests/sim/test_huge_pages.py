"""Huge pages are for the heap of large worlds alone, and change no run."""

from unittest.mock import Mock

from sim import World
from sim.loop import huge_pages, loop


def test_only_private_memory_that_is_in_use_is_chosen():
    mappings = [
        ("1000000-1400000 rw-p 00000000 00:00 0        [heap]", 4000),
        ("2000000-2400000 rw-p 00000000 00:00 0 ", 4096),
        ("3000000-3400000 rw-p 00000000 00:00 0 ", 16),
        ("4000000-4400000 rw-p 00000000 fe:00 77       /usr/lib/libc.so", 4096),
        ("5000000-5400000 rw-s 00000000 00:00 0 ", 4096),
        ("6000000-6400000 rw-p 00000000 00:00 0        [stack]", 4096),
    ]
    smaps = "".join(f"{head}\nSize:   4096 kB\nRss:    {used} kB\nPss:   1 kB\n" for head, used in mappings)
    assert huge_pages.dense_heaps(smaps) == [(0x1000000, 4 << 20), (0x2000000, 4 << 20)]


def test_a_run_is_the_same_with_them_and_on_a_system_without(monkeypatch, tmp_path):
    def run():
        with World(seed=7) as world:
            world.spawn(3)
            world.run_for(5.0)
            return world.trace.digest()

    monkeypatch.setattr(loop, "use_huge_pages", asked := Mock(wraps=huge_pages.use_huge_pages))
    monkeypatch.setattr(loop, "STEPS_PER_UPKEEP", 200)
    small = run()
    assert not asked.called
    monkeypatch.setattr(loop, "MACHINES_MANY", 3)
    assert run() == small and asked.called
    monkeypatch.setattr(huge_pages, "SETTING", tmp_path / "missing")
    assert run() == small
