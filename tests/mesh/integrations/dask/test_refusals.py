"""An item runs only where its packages equal the caller's, and where its output reaches the caller.

The machine on ``first`` has missed an upgrade, and has its own disk at the path of the caller's output.
"""

import os
import re
import shutil
import sys
from importlib.util import find_spec

import pytest

from tests.lan.lan import lan_of
from tests.mesh.integrations.dask.lab import Lab, processes_on, until, write_files

pytestmark = [
    pytest.mark.lan,
    pytest.mark.posix,
    pytest.mark.skipif(find_spec("distributed") is None, reason="needs gossamer[dask]"),
]

# Each of these modules has ``version()``, and is at 1 on the outdated machine. Its error names the second.
DIFFERING = {
    "plain": "Lab-Plain 1, and the caller 2: run `pip install Lab-Plain==2`",
    "single": "single 1",
    "unlisted": "unlisted 1",
    "nameless": "other files in nameless",
    "damaged": "other files in damaged",
    "copied": "other files in copied",
    "edited": "other files in edited",
    "unversioned": "unversioned of an unknown version",
    "hidden": "hidden of an unknown version",
    "space.deep.moving": "space-moving 1",
    "old_style.moving": "old-moving 1",
    "indirect": "Lab-Plain 1",
    "forgiving": "Lab-Plain 1",
    "fragile": "Lab-Plain 1",
    "early": "early 1",
    "space.early": "space-early 1",
    "early_user": "early 1",
}
EQUAL = ["steady", "space.deep.steady", "old_style.steady", "same_copy", "hopeful"]

JOB = """
import importlib, time
from concurrent.futures import ThreadPoolExecutor

def by_statement(module):
    scope = {}
    parent, _, child = module.rpartition(".")
    exec(f"from {parent} import {child} as found" if parent else f"import {module} as found", scope)
    return scope["found"].version()

def by_call(module):
    return importlib.import_module(module).version()

def caught(module):
    try:
        return by_call(module)
    except BaseException:
        return 0

def in_thread(module):
    return ThreadPoolExecutor().submit(by_call, module).result()
"""


def distribution(name, version, *files, **extra):
    info = f"{name.replace('-', '_')}-{version}.dist-info"
    texts = {"METADATA": f"Name: {name}\nVersion: {version}\n", **extra}
    if files:
        texts["RECORD"] = "".join(f"{file},,\n" for file in files)
    return {f"{info}/{file}": text for file, text in texts.items()}


def install(folder, version, is_machine=True):
    """Write the packages of one machine, and return its ``PYTHONPATH``."""
    own = f"def version(): return {version}\nclass Thing:\n    def version(self): return {version}\n"
    same = "def version(): return 2"
    files = {
        "sitecustomize.py": "import early_user, space.early",
        "copied/__init__.py": "from copied.part import version",
        "copied/part.py": own,
        "same_copy.py": same,
        "damaged.py": own,
        "damaged-1.dist-info/METADATA": "",
        "empty-1.dist-info/INSTALLER": "pip",
        "nameless.py": own,
        **distribution("other-name", version),
        "unlisted.py": own,
        **distribution("unlisted", version, **{"top_level.txt": "unlisted"}),
        "edited.py": own,
        **distribution("edited", 2, "edited.pth", **{"direct_url.json": '{"dir_info": {"editable": true}}'}),
        "fragile/part.py": "",
    }
    packages = [
        ("Lab-Plain", version, "plain/__init__.py", own),
        ("single", version, "single.py", own),
        ("allowed", version, "allowed.py", own),
        ("unused", version, "unused.py", own),
        ("early", version, "early.py", own),
        ("space-early", version, "space/early.py", own),
        ("space-moving", version, "space/deep/moving/__init__.py", own),
        ("space-steady", 2, "space/deep/steady/__init__.py", same),
        ("steady", 2, "steady.py", same),
        ("hidden", 2, "hidden.py", same),
        ("hopeful", 2, "hopeful.py", f"from importlib.util import find_spec\nfind_spec('unused')\n{same}"),
        ("indirect", 2, "indirect.py", "import plain\ndef version(): return plain.version()"),
        ("early-user", 2, "early_user.py", "import early\ndef version(): return early.version()"),
        ("forgiving", 2, "forgiving.py", "try: from indirect import version\nexcept Exception: version = int"),
        # After an import that has failed, the next one lacks the attribute ``part``.
        ("fragile", 2, "fragile/__init__.py", "import fragile.part\nfragile.part\nfrom indirect import version"),
    ]
    for name, number, code in [("moving", version, own), ("steady", 2, same)]:
        shared = {"old_style/__init__.py": "", f"old_style/{name}.py": code}
        files |= shared | distribution(f"old-{name}", number, *shared)
    if is_machine:
        packages.append(("remote", version, "remote.py", own))
    if version == 2:
        packages.append(("unversioned", 2, "unversioned.py", own))
    else:
        files["unversioned.py"] = own
        write_files(folder / "front", {"hidden.py": own})
    for name, number, file, code in packages:
        files |= {file: code, **distribution(name, number, file)}
    write_files(folder / "site", files)
    return os.pathsep.join(filter(None, [f"{folder}/front", f"{folder}/site", os.environ.get("PYTHONPATH")]))


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lab")
    with lan_of(3, folder) as lan, Lab(lan) as lab:
        lab.upgraded = install(folder / "new", 2)
        lab.output = folder / "output"
        lab.output.mkdir()
        # `ip netns exec` gives each process its own mounts.
        mount = f'#!/bin/sh\nmount -t tmpfs own {lab.output} && mkdir {lab.output}/old && exec {sys.executable} "$@"'
        write_files(folder, {"python": mount})
        (folder / "python").chmod(0o755)
        lab.machine(lab.first, python=folder / "python", PYTHONPATH=install(folder / "old", 1))
        write_files(lab.desk.data / "ann", {"uses.py": JOB})
        lab.ann = lab.caller(
            "ann",
            {"PYTHONPATH": install(folder / "desk", 2, is_machine=False)},
            secret_file=str(lan.secret_file),
            ignore_versions=["Allowed"],
        )
        lab.ann.evaluate("bool((uses := __import__('uses'), bag := __import__('dask.bag').bag))")
        yield lab


@pytest.fixture
def ann(shared):
    return shared.ann


@pytest.fixture
def lab(shared, ann):
    """Has a second machine, which is like the caller's, and joins late."""
    with Lab(shared.lan) as lab:
        lab.node = lab.machine(lab.spare, PYTHONPATH=shared.upgraded)
        ann.evaluate("client.wait_for_workers(2)")
        yield lab
    until(lambda: not processes_on(lab.spare) and ann.evaluate("len(client.nthreads())") == 1)


def uses_of(module):
    imported = f"uses.importlib.import_module('{module}')"
    return [
        f"{imported}.version",
        f"(lambda found: lambda: found.version())({imported})",
        *(f"uses.{way}, '{module}'" for way in ("by_statement", "by_call", "caught")),
    ]


@pytest.mark.parametrize("module", DIFFERING)
def test_an_item_fails_and_names_the_package_if_no_machine_has_its_version(ann, module):
    for use in uses_of(module):
        error = str(ann.evaluate(f"run({use}, retries=2)"))
        assert error.startswith("RuntimeError: no machine can run this item:\n  h1 ("), use
        assert DIFFERING[module] in error
    assert ann.evaluate("run(items.square, 3)") == 9
    assert "Compute Failed" not in ann.said()


@pytest.mark.parametrize("module", [*EQUAL, "allowed"])
def test_equal_unused_and_ignored_packages_do_not_matter(ann, module):
    for use in uses_of(module):
        assert ann.evaluate(f"run({use})") == (1 if module == "allowed" else 2)


@pytest.mark.parametrize(
    "use",
    [
        "uses.in_thread, 'single'",
        "lambda thing: thing.version(), client.scatter(__import__('single').Thing())",
        "lambda thing: thing.version(), client.scatter(__import__('early').Thing())",
    ],
)
def test_a_package_that_is_imported_outside_of_an_item_counts_too(ann, use):
    assert re.match("RuntimeError: no machine .* has (single|early) 1", ann.evaluate(f"run({use})"), re.S)
    ann.evaluate("client.restart()")


def test_a_call_of_an_actor_fails_with_the_package(ann):
    ann.evaluate("bool(actor := client.submit(type('A', (), {'get': lambda _: uses.by_call('single')}), actor=True))")
    assert "has single 1" in ann.evaluate("outcome(actor.result().get().result)")


def test_a_machine_that_is_repaired_runs_the_item(shared, ann):
    site = shared.output.with_name("old") / "site"
    assert "has unused 1" in ann.evaluate("run(uses.by_call, 'unused')")
    shutil.rmtree(site / "unused-1.dist-info")
    write_files(site, {"unused.py": "def version(): return 2", **distribution("unused", 2, "unused.py")})
    assert ann.evaluate("run(uses.by_call, 'unused')") == 2


def test_items_move_to_a_machine_with_the_versions_of_the_caller(ann, lab):
    ann.evaluate("(kept := client.scatter(7, workers=[a for a in client.nthreads() if '.2:' in a]))")
    for module in DIFFERING:
        for use in uses_of(module):
            assert ann.evaluate(f"run({use}, workers='h1', allow_other_workers=True)") == 2, use
    assert ann.evaluate("client.gather(client.map(uses.by_call, ['plain'] * 200, pure=False))") == [2] * 200
    assert "has Lab-Plain 1" in ann.evaluate("run(uses.by_call, 'plain', workers='h1')")
    assert ann.evaluate("run(items.square, kept, workers='h1')") == 49
    assert len(re.findall("some items move to other machines, because h1 .* has Lab-Plain 1", ann.said())) == 1

    if find_spec("joblib"):
        calls = "[(uses.by_call, ['single'], {})] * 20"
        ann.evaluate("bool(backend := __import__('joblib').parallel_config(backend='dask'))")
        lab.callback(ann.evaluate, "backend.unregister()")
        assert ann.evaluate(f"__import__('joblib').Parallel(2)({calls})") == [2] * 20


def test_the_first_machine_sets_the_version_of_a_package_that_the_caller_lacks(ann, lab):
    assert ann.evaluate("client.gather(client.map(uses.by_call, ['remote'] * 20, pure=False))") == [1] * 20
    assert "has remote 2, and h1 1" in ann.evaluate("run(uses.by_call, 'remote', workers='h2')")


def test_an_item_waits_for_a_worker_that_is_replaced_and_fails_when_its_machine_has_left(ann, lab):
    set_status = "client.run(lambda dask_worker: setattr(dask_worker, 'status', distributed.Status.{}), workers=spare)"
    ann.evaluate(f"(spare := [a for a in client.nthreads() if '//{lab.spare.address}:' in a])")
    # The worker's memory manager would undo the pause.
    stop_manager = "lambda dask_worker: dask_worker.periodic_callbacks['memory_monitor'].stop()"
    ann.evaluate(f"client.run({stop_manager}, workers=spare)")

    def submit_while_paused():
        ann.evaluate(set_status.format("paused"))
        until(lambda: ann.evaluate("len(cluster.scheduler.running)") == 1)
        ann.evaluate("(waiting := client.submit(uses.by_call, 'plain', pure=False))")
        until(lambda: ann.evaluate("len(cluster.scheduler.unrunnable)") == 1)

    submit_while_paused()
    ann.evaluate(set_status.format("running"))
    assert ann.evaluate("waiting.result()") == 2
    submit_while_paused()
    lab.node.terminate()
    assert "has Lab-Plain 1" in ann.evaluate("outcome(waiting.result)")


WRITERS = {
    "text": "bag.range(8, 4).map(str).to_textfiles, '{}/*.txt'",
    "csv": "bag.range(8, 4).map(lambda n: dict(n=n)).to_dataframe().to_csv, '{}/*.csv'",
    "parquet": "bag.range(8, 4).map(lambda n: dict(n=n)).to_dataframe().to_parquet, '{}'",
}
AVAILABLE_WRITERS = [*WRITERS] if find_spec("pandas") and find_spec("pyarrow") else ["text"]


@pytest.mark.parametrize("writer", AVAILABLE_WRITERS)
@pytest.mark.parametrize("name", ["old", "new"])
def test_output_is_not_written_to_the_disk_of_a_worker(shared, ann, writer, name):
    folder = shared.output / name
    error = ann.evaluate(f"outcome({WRITERS[writer].format(folder)})")
    assert re.match(f"RuntimeError: no machine .* h1 .* cannot write to the caller's {folder}: ", str(error), re.S)
    assert ann.evaluate(f"run(lambda: [*map(str, items.Path('{shared.output}').rglob('*.*'))])") == []


def test_output_is_written_by_the_machines_that_share_its_folder(shared, ann, lab, tmp_path):
    for writer in AVAILABLE_WRITERS:
        for folder in (shared.output / "old" / writer, tmp_path / writer):
            ann.evaluate(f"outcome({WRITERS[writer].format(folder)})")
            assert len([*folder.iterdir()]) == 4
    texts = [file.read_text() for file in sorted((shared.output / "old/text").iterdir())]
    assert texts == ["0\n1", "2\n3", "4\n5", "6\n7"]

    scratch = f"lambda: __import__('fsspec').open('{shared.output}/scratch', 'w').open().write('own')"
    assert ann.evaluate(f"run({scratch}, workers='h1')") == 3, "an item may use its machine's disk"
