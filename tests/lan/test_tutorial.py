"""Follows the LAN tutorial and the README's job word for word. ``.ci/full tutorial`` installs what they need."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.lan.lan import eventually, lan_of
from tests.lan.machines import Machine, add_worker, commands_of, install_observer
from tests.test_docs import blocks

pytestmark = [pytest.mark.lan, pytest.mark.slow, pytest.mark.timeout(1200)]

# One photo has each colour. They are far enough apart to be recognised after lossy compression.
COLOURS = [(red, green, 128) for red in range(0, 256, 25) for green in range(0, 256, 25)]
OBSERVER = """
os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])  # with many cores, no photo would be left to hold back

if "--multiprocessing-fork" in sys.orig_argv:  # a worker of Dask
    from PIL import Image

    def open_observed(file, open_image=Image.open):
        observe_item()
        return open_image(file)

    def observe_import(event, arguments):
        if event == "import" and arguments[0].startswith("sklearn.svm"):
            open(f"{HOME}/got-a-model", "w").close()

    Image.open = open_observed
    sys.addaudithook(observe_import)
"""
FETCH = """# fetch.py
import sys
from urllib.request import ProxyHandler, build_opener
print(build_opener(ProxyHandler({})).open(sys.argv[1]).read().decode())
"""


def write_photos(folder: Path) -> None:
    from PIL import Image

    folder.mkdir()
    for number, colour in enumerate(COLOURS):
        Image.new("RGB", (800, 600), colour).save(folder / f"{number}.jpg")


def check_thumbnails(folder: Path) -> None:
    from PIL import Image

    for number, colour in enumerate(COLOURS):
        with Image.open(folder / f"{number}.jpg") as image:
            assert image.size == (200, 150)
            assert image.getpixel((100, 75)) == pytest.approx(colour, abs=5)


def assert_prints_only(machine: Machine, command: str, *shown: str) -> None:
    assert machine.type(command).splitlines() == [*shown]


def test_three_machines_make_thumbnails_through_a_reboot_and_tune_a_model(tmp_path: Path) -> None:
    for module in ("distributed", "bokeh", "PIL", "sklearn"):
        pytest.importorskip(module)
    start, add, serve, halve, listing, shrink, run_shrink, tune, run_tune, medians, run_medians = (
        text for _, text in blocks("docs/tutorials/lan-cluster.md")
    )
    install_observer(tmp_path, OBSERVER)
    hold = tmp_path / "hold"
    with lan_of(3, tmp_path) as lan, ThreadPoolExecutor(1) as terminal, ExitStack() as cleanup:
        names = ("desk", "attic", "cellar")
        machines = [Machine(host, tmp_path / name, cleanup) for host, name in zip(lan.hosts, names, strict=True)]
        desk, attic, cellar = machines
        desk.type_block(start)
        add_worker(desk, attic, add)
        add_worker(desk, cellar, add)
        desk.type_block(serve)
        cellar.type_block(halve.replace("\\\n", ""))
        ((command, heading, *_),) = commands_of(listing)
        eventually(lambda: desk.type(command).count(" idle ") == 3, within_s=60)
        assert desk.type(command).split()[: len(heading.split())] == heading.split()
        offers = {row["name"]: row["memory_bytes"] for row in json.loads(desk.type(f"{command} --json"))}
        assert offers["cellar"] == min(offers["attic"], 8 << 30)
        for file in (shrink, tune, medians, FETCH):
            desk.save(file)
        write_photos(desk.folder / "photos")

        hold.touch()
        ((command, dashboard, *last_lines),) = commands_of(run_shrink)
        link = desk.type(f"{command} # keeps running", dashboard).split()[-1]
        job = desk.running.pop()
        output = terminal.submit(job.stdout.read)  # the progress bar would fill the pipe
        eventually(lambda: all(machine.processed > 10 for machine in machines), within_s=60)
        assert "Bokeh.embed" in desk.type(f"python fetch.py {link}")

        cellar.manager.kill()
        before_reboot = cellar.processed
        cellar.manager.reboot(*cellar.enter)
        eventually(lambda: cellar.processed > before_reboot, within_s=60)
        hold.unlink()
        print(output.result())
        assert job.wait() == 0
        assert re.search(re.escape("…".join(last_lines)).replace("…", ".*"), output.result(), re.S)
        check_thumbnails(desk.folder / "thumbnails")

        (entry,) = commands_of(run_tune)
        assert_prints_only(desk, *entry)
        assert any((machine.folder / "got-a-model").exists() for machine in machines)

        (entry,) = commands_of(run_medians)
        assert_prints_only(desk, *entry)
        after_reboot = {row["name"]: row["memory_bytes"] for row in json.loads(desk.type("gossamer dask --json"))}
        assert after_reboot == offers


def test_the_job_of_the_readme_prints_its_result_and_nothing_else(tmp_path: Path) -> None:
    pytest.importorskip("distributed")
    (_, program), (_, console) = (block for block in blocks("README.md") if "gossamer.dask" in block[1])
    offer, job, leave = commands_of(console)
    with lan_of(1, tmp_path) as lan, ExitStack() as cleanup:
        desk = Machine(lan.hosts[0], tmp_path / "desk", cleanup)
        desk.type("gossamer secret > mesh.secret")
        desk.save(program)
        desk.type(*offer)
        assert_prints_only(desk, *job)
        desk.type(*leave)
