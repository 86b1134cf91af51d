"""Follows the guide to deploying services word for word, on hosts of their own, with a stand-in for systemd."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.lan.lan import eventually, lan_of
from tests.lan.machines import Machine, add_worker, install_observer
from tests.test_docs import blocks

pytestmark = [pytest.mark.lan, pytest.mark.slow, pytest.mark.timeout(1200)]

FILES = 200
OBSERVER = """
if sys.orig_argv[-1].endswith("analysis.py"):
    observe_item()
"""


def write_inputs(folder: Path) -> tuple[dict[str, int], dict[str, int]]:
    """Returns the number of words in each file, and that of different ones."""
    folder.mkdir()
    different = {f"{number}.txt": number + 1 for number in range(FILES)}
    for name, count in different.items():
        (folder / name).write_text("".join(f"word{index} Word{index}\nWORD{index} " for index in range(count)))
    return {name: 3 * count for name, count in different.items()}, different


def test_each_file_gets_one_right_result_while_workers_fail_and_join(tmp_path: Path) -> None:
    serve, analysis, worker, job, run, change, run_again = (text for _, text in blocks("docs/guides/services.md"))
    start, add_for_dask, *_ = (text for _, text in blocks("docs/tutorials/lan-cluster.md"))
    add = add_for_dask.partition("$ gossamer service install")[0] + serve  # the guide assumes paired machines
    install_observer(tmp_path, OBSERVER)
    hold = tmp_path / "hold"
    with lan_of(4, tmp_path) as lan, ThreadPoolExecutor(1) as terminal, ExitStack() as cleanup:
        names = ("desk", "attic", "cellar", "late")
        machines = [Machine(host, tmp_path / name, cleanup) for host, name in zip(lan.hosts, names, strict=True)]
        desk, attic, cellar, late = machines
        desk.type_block(start)
        add_worker(desk, attic, add)
        add_worker(desk, cellar, add)
        desk.type_block(serve)
        for file in (analysis, worker, job):
            desk.save(file)
        words, different_words = write_inputs(desk.folder / "inputs")
        results = desk.folder / "results.json"

        hold.touch()
        running = terminal.submit(desk.type_block, run)
        eventually(lambda: cellar.processed > 10 or (running.done() and running.result()), within_s=60)
        cellar.manager.kill()
        add_worker(desk, late, add)
        eventually(lambda: late.processed or (running.done() and running.result()), within_s=60)
        hold.unlink()
        assert running.result().count(": runs code@") == 3
        assert json.loads(results.read_text()) == words
        assert all(machine.processed for machine in machines)

        desk.save(change)
        (version,) = {*re.findall(r"code@\w+", desk.type_block(run_again))}
        assert json.loads(results.read_text()) == different_words

        cellar.manager.reboot(*cellar.enter)
        eventually(lambda: desk.type("gossamer agents").count(version) == len(machines), within_s=60)
        assert [machine.typed for machine in (attic, cellar, late)] == [2, 2, 2]
