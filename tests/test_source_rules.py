"""The rules of the code base, checked on the source text: who imports whom, what a core may touch, and
that the world is entered through one door."""

from __future__ import annotations

import ast
import functools
import graphlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from gossamer.mesh.base import extensions

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("crdt", "transport", "mesh", "sim")
INSTALLED_AS = tuple(f"gossamer.{package}" for package in PACKAGES)

# Whom a package may import of ours, itself aside. ``mesh.cli`` may hand over to the simulator's commands, by name only.
MAY_IMPORT: dict[str, frozenset[str]] = {
    "crdt": frozenset(),
    "transport": frozenset({"crdt"}),  # for the roots of all errors
    "mesh": frozenset({"crdt", "transport"}),
    "sim": frozenset({"crdt", "transport", "mesh"}),
}


TABLE = "mesh/base/extensions.py"

# The cores: pure modules, and whole folders of them. A new core is added here the day it is written.
CORES = (
    "crdt/document.py", "crdt/genesis.py", *(f"crdt/{each.parent.name}/*" for each in ROOT.glob("crdt/*/__init__.py")),
    "transport/base.py", "transport/errors.py", "transport/identity.py", "transport/codec.py", "transport/frame.py",
    "transport/handshake.py", "transport/mesh_keys.py", "transport/lanes.py", "transport/packing.py",
    "transport/address.py", "transport/pairing.py", "transport/discovery/lan_multicast_core.py",
    "transport/discovery/mdns_core.py", "transport/timeouts.py", "transport/system/user_ids.py",
    "transport/link.py", "transport/bounded_dict.py", "transport/opening.py", "transport/dialing/*",
    "transport/config.py", "transport/spool.py", "transport/backoff.py", "transport/upkeep.py",
    "transport/directories.py",
    "mesh/core/config.py", "mesh/base/state_config.py", "mesh/messaging/config.py", "mesh/messaging/topics/pattern.py",
    "mesh/messaging/topics/window.py", "mesh/base/errors.py", "mesh/base/messages.py",
    "mesh/migrations/stored_names.py", "mesh/base/dispatch.py", "mesh/base/node_names.py", "mesh/base/wire.py",
    "mesh/base/machines.py", "mesh/base/member_state.py",
    "mesh/state/holders/placement.py", "mesh/state/holders/audience.py", "mesh/messaging/topics/segments.py",
    "mesh/protocol/*",
    "mesh/extensions/consensus/raft/*",
    "mesh/extensions/consensus/base/backend.py",
    "mesh/extensions/consensus/base/errors.py",
    "mesh/extensions/records/errors.py", "mesh/extensions/storage/errors.py",
    *(f"mesh/extensions/consensus/group/{each}.py" for each in ("machine", "wire", "sessions")),
    *(f"mesh/extensions/consensus/embedded/{each}.py" for each in ("wire", "history", "store", "machine")),
    *(f"mesh/extensions/observe/web/{each}.py" for each in ("topology", "json_values")), "mesh/base/excerpts.py",
    "mesh/messaging/calls/idempotency.py", "mesh/messaging/content/metadata.py",
    *(f"mesh/extensions/tasks/journal/{each}.py" for each in ("entries", "status", "wire", "errors", "failures")),
    *(f"mesh/extensions/tasks/journal/{each}.py"
      for each in ("timeline", "child_records", "head", "call_records", "rewind", "reducer", "refusals")),
    *(f"mesh/extensions/tasks/journal/{each}.py" for each in ("retries", "large_values", "operation_names")),
    "mesh/extensions/tasks/journal/inbox.py", "mesh/extensions/tasks/journal/status_parts.py",
    "mesh/extensions/tasks/journal/http_responses.py", "mesh/extensions/tasks/journal/undo_records.py",
    "mesh/extensions/tasks/journal/advice.py", "mesh/extensions/agents/errors.py", "mesh/base/durations.py",
    "mesh/extensions/tasks/execution/names.py", "mesh/extensions/tasks/execution/child_retry.py",

    "mesh/extensions/tasks/scheduling/node_failures.py",
    "mesh/extensions/tasks/scheduling/decisions.py", "mesh/extensions/tasks/scheduling/queue.py",
    "mesh/extensions/tasks/execution/replay.py",
    "mesh/extensions/tasks/execution/pace.py", "mesh/extensions/tasks/execution/position.py",
    "mesh/migrations/format_2/records.py", "mesh/migrations/format_5/*", "mesh/migrations/format_1/*",
    "mesh/migrations/release_names.py",
    *(f"mesh/integrations/archive/{each}.py" for each in ("errors", "interface", "items", "columns", "sql")),
    "mesh/base/adapter_errors.py", "mesh/integrations/archive/config.py", "mesh/extensions/audit/config.py",
    "mesh/base/setting_names.py", "mesh/base/manifest.py", "mesh/base/extensions.py",
    "mesh/extensions/agents/config.py", "mesh/extensions/agents/breakers.py", "mesh/base/sizes.py",
    "mesh/extensions/records/task_names.py",
    "mesh/extensions/tasks/journal/lease_records.py", "mesh/extensions/tasks/journal/error_modules.py",
    *(f"mesh/extensions/audit/{each}.py" for each in ("chain", "witness", "flood")),
    "mesh/trust/principal.py", "mesh/trust/statements.py",
    "mesh/extensions/agents/cron.py", "mesh/integrations/yjs/wire.py", "mesh/integrations/yjs/presence.py",
    "mesh/base/span_tree.py", "mesh/extensions/records/log.py", "mesh/extensions/records/wire.py",
    *(f"mesh/extensions/blobs/{each}.py" for each in ("wire", "log", "chunks", "puts")), "mesh/base/placement.py",
    *(f"mesh/extensions/folders/{each}.py" for each in ("errors", "head", "tree")),
    "mesh/state/base/records.py", "mesh/state/base/early_frames.py", "mesh/state/disk/pieces.py",
    "mesh/state/base/visitors.py", "mesh/state/disk/lost_data.py", "mesh/state/disk/write_limits.py",
    *(f"mesh/state/replica/{each}/*" for each in ("model", "compaction", "repair", "joining")),
    *(f"mesh/state/replica/logs/{each}.py" for each in ("forks", "backup", "own_log", "retirement", "rejected_writes")),
    "mesh/state/replica/logs/repetition.py", "mesh/state/replica/logs/branches.py",
    "mesh/core/diagnosis.py", "mesh/cli/output/values.py", "mesh/base/escaping.py", "mesh/base/error_texts.py",
    "mesh/base/retry_hints.py", "mesh/base/own_code.py",
)  # fmt: skip

# Named by a core only as a type of what it is given; a draw from the global generator is caught as a call.
CORE_NEVER = frozenset(
    {"asyncio", "socket", "time", "logging", "threading", "selectors", "ssl", "subprocess", "aiohttp"}
)

# The world beside ``Env``: clocks, randomness, threads. Only its two implementations hold the door.
DOORS = (
    "crdt/__init__.py",  # gives tables their locks, and starts no thread
    "mesh/control/machine/connection.py", "mesh/cli/input/takeovers.py",  # a command waits for real nodes
    "mesh/extensions/folders/cli/commands.py",  # a command waits for a real node to restart
    "mesh/extensions/consensus/cli/held_command.py",  # supervises a real process, and never runs in a world
    "mesh/extensions/exec/files.py",  # the real files of real commands, which never run in a world
    "mesh/core/stopped_sql.py",  # a command reads a real directory, without a node
    "mesh/integrations/dask/joblib_backend.py",  # names the type of joblib's futures, and makes keys for a real Dask
    "transport/system/*", "transport/system_env/*",
    "transport/runtime/threads.py", "transport/network/host_names.py", "sim/*",
    "transport/runtime/switch_interval.py", "mesh/core/function_threads.py", "mesh/core/executor_jobs.py",
    "mesh/core/atomic_blocks.py",  # for threads of the program
    "mesh/client.py", "mesh/control/client/background.py", "mesh/control/client/folder_locks.py",  # the same
    "mesh/control/caller_thread.py", "mesh/control/client/blocks.py",  # the same
    "mesh/state/replica/indexes.py", "mesh/state/disk/sqlite.py",  # lock a connection, and start no thread
    "mesh/state/disk/read_only.py", "mesh/state/disk/fork_gate.py",  # the same
    "mesh/state/disk/mirror_reader.py",  # only for a real disk, in the threads of the program
    "mesh/state/disk/reopened.py", "mesh/dbapi/*",  # the same
    "mesh/cli/process/stopping.py",  # the time between two signals, also while the loop is blocked
    "mesh/cli/output/logs.py", "mesh/cli/output/json_logs.py",  # which thread of the program prints, or has crashed
    "mesh/cli/output/thread.py",  # how long a real reader is waited for
    "mesh/extensions/backup/file.py",  # when a real file was made
    "mesh/extensions/backup/encryption.py",  # a thread encrypts a real file
    "mesh/cli/input/times.py",  # what `--since 1d` means now
    "mesh/cli/input/import_ids.py",  # the ids of a command's import, which no simulation runs
    "mesh/extensions/http/tls.py",  # whether a certificate has expired
    "mesh/extensions/http/token_file.py",  # how long ago a real file has changed
    "mesh/integrations/gateway/http/provider_keys.py",  # how old the keys of a real provider are
    "mesh/extensions/http/refusal_log.py",  # the rate of a real server's log
    "mesh/integrations/mcp/transports.py",  # a thread reads the error output of a real process
    "mesh/extensions/observe/tracing/pipeline.py",  # threads send the last spans to a real collector
    "mesh/integrations/brokers/rabbitmq.py",  # the time from which a real stream is read
    "mesh/extensions/connections/worker.py",  # a thread for the client library of a real server
    "crdt/typed/validation.py", "mesh/extensions/tasks/journal/failures.py",  # import the class UUID, and generate none
    "crdt/tables/query.py", "crdt/tables/outline.py", "crdt/tables/cells.py", "crdt/typed/sizes.py",  # the same
    "crdt/tables/text_fields.py",  # the same
    "mesh/extensions/tasks/execution/context.py",  # makes a UUID from the entropy of its node
)  # fmt: skip
WORLD_MODULES = frozenset({"time", "uuid", "secrets", "threading", "concurrent", "multiprocessing"})
WORLD_CALLS = ("os.urandom", "os.getrandom", "datetime.now", "datetime.utcnow", "date.today", "asyncio.to_thread")
WORLD_METHODS = frozenset({"run_in_executor"})

# An extension reaches these through its context. It may name the types that it gets: events, requests and storage.
NODE_INSIDES = (
    "mesh.core.runtime",
    "mesh.state",
    "mesh.messaging",
    "mesh.protocol",
    "mesh.base.messages",
    "mesh.base.wire",
)
NODE_ITSELF = ("mesh/base", "mesh/core", "mesh/messaging", "mesh/protocol", "mesh/state")
FACADE_ALSO = (
    "mesh.protocol.facts", "mesh.messaging.content.received", "mesh.messaging.topics.subscription", "mesh.state.space",
    "mesh.state.store", "mesh.messaging.content.part", "mesh.messaging.content.spans",
    "mesh.messaging.topics.pattern", "mesh.state.base.visitors",
)  # fmt: skip
CLIENTS = ("mesh/control/client/", "mesh/dbapi/")
CLIENT_ALSO = (
    "mesh.state.disk.mirror_reader", "mesh.state.disk.index_files",  # it reads its directory's tables
    "mesh.state.disk.mirror_token", "mesh.state.disk.reopened",  # the same, for SQL connections
    "mesh.state.disk.sqlite_copy", "mesh.state.disk.fork_gate",  # it writes the file of `to_sqlite`
)  # fmt: skip


def sources(*patterns: str) -> list[Path]:
    """Files of ours that a pattern names: one file, or ``folder/*`` for all below it. Each has to name some."""
    found: dict[Path, None] = {}
    for pattern in patterns:
        named = _files_below(ROOT / pattern[:-2]) if pattern.endswith("/*") else [ROOT / pattern]
        assert named and named[0].is_file(), f"{pattern} names nothing: is the table still true?"
        found.update(dict.fromkeys(named))
    return list(found)


@functools.cache
def _files_below(folder: Path) -> list[Path]:
    return sorted(folder.rglob("*.py"))


@dataclass
class Source:
    """What the rules need of one file. The syntax trees of all files would take too much memory."""

    has_docstring: bool
    imported: list[tuple[int, str, bool]] = field(default_factory=list)  # line, dotted name, whether only for types
    used: list[tuple[int, str]] = field(default_factory=list)  # line and text of each attribute: ``os.urandom``
    classes: list[tuple[str, set[str]]] = field(default_factory=list)  # with the attributes that each declares or sets


@functools.cache  # every rule reads the same files
def read(path: Path) -> Source:
    """Parse a file as Python 3.14 does, and visit each node once."""
    tree = ast.parse(path.read_text(encoding="utf-8"), filename=str(path), feature_version=(3, 14))
    source = Source(bool(ast.get_docstring(tree)))
    _collect(path, source, tree.body, only_types=False)
    return source


def _collect(path: Path, source: Source, nodes: Iterable[ast.AST], *, only_types: bool) -> set[str]:
    """Add ``nodes`` and all below them to ``source``. Return the attributes of ``self`` that they set or cache."""
    attributes = set()
    pending = list(nodes)
    for node in pending:
        kind = type(node)
        if kind is ast.Name or kind is ast.Constant:
            continue
        if kind is ast.Attribute:
            owner = _text_of(node.value)
            source.used.append((node.lineno, f"{owner}.{node.attr}"))
            if owner == "self" and isinstance(node.ctx, ast.Store):
                attributes.add(node.attr)
            pending.append(node.value)
        elif kind is ast.Import:
            source.imported += [(node.lineno, _by_folder(alias.name), only_types) for alias in node.names]
        elif kind is ast.ImportFrom:
            assert not node.level, f"{path}:{node.lineno}: imports are absolute here"
            module = _by_folder(node.module)
            names = [module, *(f"{module}.{alias.name}" for alias in node.names)]
            source.imported += [(node.lineno, name, only_types) for name in names]
        elif kind is ast.If and _text_of(node.test).endswith("TYPE_CHECKING"):
            attributes |= _collect(path, source, node.body, only_types=True)
            pending += [node.test, *node.orelse]
        elif kind is ast.ClassDef:
            declared = {_text_of(part.target) for part in node.body if isinstance(part, ast.AnnAssign)}
            assigned = _collect(path, source, ast.iter_child_nodes(node), only_types=only_types)
            source.classes.append((node.name, declared | assigned))
        else:
            if kind is ast.FunctionDef and "cached_property" in map(_text_of, node.decorator_list):
                attributes.add(node.name)
            pending += ast.iter_child_nodes(node)
    return attributes


def _text_of(node: ast.expr) -> str:
    """A dotted name, with all else left out. ``ast.unparse`` takes longer than parsing."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return f"{_text_of(node.value)}.{node.attr}"
    return f"{_text_of(node.func)}(…)" if isinstance(node, ast.Call) else "(…)"


def _by_folder(module: str) -> str:
    """The rules name our modules by their folders: ``mesh.node`` is ``gossamer.mesh.node``."""
    return module.removeprefix("gossamer.") if module.startswith(INSTALLED_AS) else module


def imports(path: Path, *, for_types: bool = False) -> Iterator[tuple[int, str]]:
    """Line and name of each import; those under ``if TYPE_CHECKING`` only if asked."""
    return ((line, name) for line, name, only_types in read(path).imported if for_types or not only_types)


def uses(path: Path) -> list[tuple[int, str]]:
    """Line and text of each attribute that is read."""
    return read(path).used


def enters_the_world(path: Path) -> Iterator[str]:
    """What in this file asks the world for a time, a random number or a thread, past ``Env``."""
    for line, name in imports(path):
        if name.split(".")[0] in WORLD_MODULES or name.endswith(WORLD_CALLS):
            yield located(path, line, f"imports {name}")
    for line, text in uses(path):
        if text.endswith(WORLD_CALLS) or text.rsplit(".", 1)[-1] in WORLD_METHODS:
            yield located(path, line, f"uses {text}")
        if text.startswith("random.") and text != "random.Random":
            yield located(path, line, f"uses {text}")


def located(path: Path, line: int, what: str) -> str:
    return f"{path.relative_to(ROOT)}:{line}: {what}"


@pytest.mark.parametrize("package", PACKAGES)
def test_arrows_of_import_point_down(package: str) -> None:
    """From ``sim`` down to ``crdt``, also for types. No package imports ``gossamer``, which is above all of them."""
    allowed = MAY_IMPORT[package] | {package}
    wrong = [
        located(path, line, name)
        for path in sources(f"{package}/*")
        for line, name in imports(path, for_types=True)
        if name.split(".")[0] in {*PACKAGES, "gossamer", "tests", "examples"} - allowed
    ]
    assert not wrong, "\n".join(wrong)


def test_cores_are_pure() -> None:
    """No loop, socket, clock, log or shell in a core, and no draw from the global generator."""
    cores = sources(*CORES)
    wrong = []
    for path in cores:
        for line, name in imports(path):
            if name.split(".")[0] in CORE_NEVER:
                wrong.append(located(path, line, f"imports {name}"))
            if name.split(".")[0] == "random" and name not in {"random", "random.Random"}:
                wrong.append(located(path, line, f"imports {name}; a core is given its rng"))
        for line, text in uses(path):
            if text.startswith("random.") and text != "random.Random":
                wrong.append(located(path, line, f"uses {text}; a core is given its rng"))
    assert not wrong, "\n".join(sorted(wrong))


def test_cores_import_no_shell_of_ours() -> None:
    """Shells import cores, never the reverse."""
    cores = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__") for path in sources(*CORES)
    }
    modules = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in sources(*(f"{package}/*" for package in PACKAGES))
    }
    wrong = [
        located(path, line, f"imports {name}, which is no core")
        for path in sources(*CORES)
        for line, name in imports(path)
        if name in modules and name not in cores and modules[name].name != "__init__.py"
    ]
    assert not wrong, "\n".join(wrong)


def test_the_world_is_entered_through_env_only() -> None:
    """Clocks, randomness and threads are used by the two implementations of ``Env`` and by nothing else."""
    doors = set(sources(*DOORS))
    wrong = [
        line
        for path in sources(*(f"{package}/*" for package in PACKAGES))
        if path not in doors
        for line in enters_the_world(path)
    ]
    assert not wrong, "\n".join(sorted(wrong))


@pytest.mark.parametrize(
    "violation",
    [
        "import time", "from time import monotonic", "def f():\n    import secrets", "import os\nos.urandom(4)",
        "from os import urandom", "import datetime as d\nd.datetime.now()", "import random\nrandom.random()",
        "loop.run_in_executor(None, f)", "from concurrent.futures import ThreadPoolExecutor", "import threading as t",
    ],
)  # fmt: skip
def test_a_planted_violation_is_found(violation: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The check itself is checked: each way past the door is found, wherever it hides."""
    monkeypatch.setattr("tests.test_source_rules.ROOT", tmp_path)
    path = tmp_path / "sinner.py"
    path.write_text(violation)
    assert list(enters_the_world(path))


def test_a_task_that_is_kept_begins_after_the_call_that_makes_it() -> None:
    """Where programs choose eager tasks, a short one ends first, and then its maker records it as running for ever."""
    kept = re.compile(r"self\.\S+ = asyncio\.(create_task|ensure_future)\(")
    wrong = [
        located(path, line, "use start_later")
        for path in sources(*(f"{package}/*" for package in PACKAGES))
        for line, text in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if kept.search(text)
    ]
    assert not wrong, "\n".join(wrong)


def test_extensions_know_the_interface_of_a_node_only() -> None:
    folders = {f"mesh/{each.parent.name}" for each in ROOT.glob("mesh/*/__init__.py")}
    wrong = [
        located(path, line, f"imports {name}")
        for path in sources(*(f"{folder}/*" for folder in sorted(folders - {*NODE_ITSELF, "mesh/migrations"})))
        for line, name in imports(path, for_types=True)
        if name.startswith(NODE_INSIDES) and not name.startswith(FACADE_ALSO)
        if not (path.relative_to(ROOT).as_posix().startswith(CLIENTS) and name.startswith(CLIENT_ALSO))
    ]
    assert not wrong, "\n".join(wrong)


MIGRATIONS = "mesh.migrations."  # each serves one part, so it imports that part, which imports it too


@functools.cache
def folder_of(name: str) -> str | None:
    """The folder of our module or package ``name``, if it is one."""
    target = Path(*name.split("."))
    if (ROOT / target).is_dir():
        return str(target)
    return str(target.parent) if (ROOT / target).with_suffix(".py").exists() else None


@functools.cache
def folder_imports() -> dict[str, dict[str, str]]:
    """Per folder the folders that it imports from, also for types only, and one place where it does."""
    found: dict[str, dict[str, str]] = {}
    for path in sources(*(f"{package}/*" for package in PACKAGES)):
        here = str(path.parent.relative_to(ROOT))
        for line, name in imports(path, for_types=path != ROOT / TABLE):
            if name.startswith(MIGRATIONS):
                continue
            there = folder_of(name)
            if there not in (None, here) and there not in found.setdefault(here, {}):
                found[here][there] = located(path, line, f"imports {name}")
    return found


def part_of(folder: str) -> str:
    """A folder directly under ``mesh/``, an extension, or the commands of one, which use the whole node."""
    parts = Path(folder).parts
    if parts[:2] in (("mesh", "extensions"), ("mesh", "integrations"), ("mesh", "migrations")):
        return "/".join(parts[: 4 if parts[3:4] == ("cli",) else 3])
    return "/".join(parts[:2])


def part_imports() -> dict[str, dict[str, str]]:
    """The same for the parts of ``mesh``, each with all that is below it."""
    found: dict[str, dict[str, str]] = {}
    for folder, imported in folder_imports().items():
        here = part_of(folder)
        for other, place in imported.items():
            there = part_of(other)
            if here != there and here.startswith("mesh") and there.startswith("mesh"):
                found.setdefault(here, {}).setdefault(there, place)
    return found


@pytest.mark.parametrize("graph", [folder_imports, part_imports])
def test_no_two_folders_import_each_other_in_a_circle(graph) -> None:
    """A folder and its parent are two folders. Type annotations count too: a reader follows them."""
    direct = graph()
    reached = {folder: set(direct[folder]) for folder in direct}
    for middle in reached:
        for folder in reached:
            if middle in reached[folder]:
                reached[folder] |= reached[middle]
    in_circles = {folder for folder in reached if folder in reached[folder]}
    wrong = [
        place
        for folder in sorted(in_circles)
        for there, place in sorted(direct[folder].items())
        if there in in_circles and folder in reached[there]
    ]
    assert not wrong, "\n".join(wrong)


def test_the_modules_of_the_folders_extension_have_no_import_cycle() -> None:
    graph = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts): {name for _, name in imports(path, for_types=True)}
        for path in sources("mesh/extensions/folders/*")
    }
    assert "mesh.extensions.folders.runners" in graph["mesh.extensions.folders.extension"]
    graphlib.TopologicalSorter(graph).prepare()  # raises CycleError


def test_only_the_facade_and_the_table_name_an_extension() -> None:
    """Neither in an import, nor in a text. The facade is ``Node``, ``Client``, and the other modules beside them."""
    allowed = {*ROOT.glob("mesh/*.py"), *sources(TABLE, "sim/__init__.py")}
    allowed |= {*sources("mesh/extensions/*", "mesh/integrations/*", "mesh/migrations/*", "sim/extensions/*")}
    wrong = [
        located(path, line, text.strip())
        for path in sources(*(f"{package}/*" for package in PACKAGES))
        if path not in allowed
        for line, text in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if re.search(r"\b(mesh|sim)\.(extensions|integrations)\.\w", text)
    ]
    assert not wrong, "\n".join(wrong)


EXTENSION_FOLDERS = {name: _by_folder(package).replace(".", "/") for name, package in extensions.PACKAGES.items()}


def test_the_table_has_every_extension_after_those_that_it_needs() -> None:
    manifests = [*ROOT.glob("mesh/extensions/*/__init__.py"), *ROOT.glob("mesh/integrations/*/__init__.py")]
    assert [*extensions.INSTALLED] == [*extensions.PACKAGES]
    assert {file.parent for file in manifests} == {ROOT / folder for folder in EXTENSION_FOLDERS.values()}


@pytest.mark.parametrize("name", extensions.PACKAGES)
def test_an_extension_needs_those_that_it_imports(name: str) -> None:
    imported = {
        module.split(".")[2]
        for path in sources(f"{EXTENSION_FOLDERS[name]}/*")
        for _, module in imports(path, for_types=True)
        if module.startswith(("mesh.extensions.", "mesh.integrations."))
    }
    assert imported - {name} <= {*extensions.INSTALLED[name].needs}
    assert name in extensions.INTEGRATIONS or extensions.INTEGRATIONS.isdisjoint(extensions.INSTALLED[name].needs)


# A mutant changes one inner part of the product.
INSIDES = ("tests/inside.py", "tests/sim/mutants/", "tests/released/", "tests/regressions/")


def test_tests_reach_the_inside_through_one_module() -> None:
    """A private attribute of another object is read and set in ``tests/inside.py`` only."""
    wrong = []
    for path in sources("tests/*"):
        name = str(path.relative_to(ROOT))
        if name.startswith(INSIDES):
            continue
        for line, text in uses(path):
            owner, _, attribute = text.rpartition(".")
            is_private = attribute.startswith("_") and not attribute.startswith("__")
            if is_private and owner not in {"self", "cls", "os"}:
                wrong.append(located(path, line, f"{text}: add it to tests/inside.py"))
    assert not wrong, "\n".join(wrong)


def test_no_test_turns_a_failure_into_an_xfail_while_it_runs() -> None:
    at_run_time = re.compile(r"pytest\.xfail\(|(applymarker|add_marker)\(pytest\.mark\.xfail")
    assert not [path for path in (ROOT / "tests").rglob("*.py") if at_run_time.search(path.read_text(encoding="utf-8"))]


def test_every_package_says_what_it_is_for() -> None:
    """A docstring on top of every module."""
    wrong = [
        located(path, 1, "no docstring")
        for path in sources(*(f"{package}/*" for package in PACKAGES))
        if not read(path).has_docstring
    ]
    assert not wrong, "\n".join(wrong)


ALL_SOURCE = tuple(f"{folder}/*" for folder in (*PACKAGES, "gossamer", "bench"))
LINES_MAX = 800
ATTRIBUTES_MAX = 35
STORED_FORMATS = {("mesh/extensions/tasks/journal/head.py", "Head")}  # its fields are the keys of one map on disk


def test_no_module_exceeds_the_line_limit() -> None:
    wrong = [
        located(path, LINES_MAX + 1, "the module is too long: move one of its jobs to another")
        for path in sources(*ALL_SOURCE)
        if path.read_bytes().count(b"\n") > LINES_MAX
    ]
    assert not wrong, "\n".join(wrong)


def test_no_class_has_more_attributes_than_a_reader_can_follow() -> None:
    too_large = {
        (path.relative_to(ROOT).as_posix(), name)
        for path in sources(*ALL_SOURCE)
        for name, attributes in read(path).classes
        if len(attributes) > ATTRIBUTES_MAX
    }
    assert too_large == STORED_FORMATS


def test_python_3_14_can_read_it() -> None:
    """The stages for Windows and for fuzzing run on it. Tests of newer syntax have their programs as text."""
    for path in sources(*(f"{package}/*" for package in (*PACKAGES, "tests"))):
        read(path)


def test_a_request_is_answered_by_the_extension_that_sends_it_or_by_one_that_it_needs() -> None:
    texts = [
        (name, path.read_text(encoding="utf-8"))
        for name, folder in EXTENSION_FOLDERS.items()
        for path in sources(f"{folder}/*")
    ]
    owners = {tag: name for name, text in texts for tag in re.findall(r'tag="([\w.-]+)"', text)}
    asked = {(name, tag) for name, text in texts for tag in re.findall(r'\.ask\(\s*"([\w.-]+)"', text)}
    assert ("consensus", "locks") in asked
    present: dict[str, set[str]] = {}  # wherever that extension is
    for name, manifest in extensions.INSTALLED.items():
        present[name] = {name}.union(*(present[needed] for needed in manifest.needs))
    assert [(name, tag) for name, tag in asked if owners.get(tag, name) not in present[name]] == []


NOT_PORTABLE = re.compile(
    r"""fcntl|resource|pwd|grp|termios|tty|pty|msvcrt|winreg|_winapi|sys\.platform|platform\.system|time\.clock_gettime
    |os\.(name|fork|register_at_fork|kill|killpg|setsid|setpgid|waitpid|nice|umask|uname|get(e?[ug]id|loadavg)|f?chown
        |fchmod|f?statvfs|fdatasync|pread|pwrite|link|symlink|mkfifo|posix_\w+|O_(NO\w+|CLOEXEC|DIRECTORY|BINARY))
    |signal\.(SIG(?!INT|TERM|_)\w+|pthread_\w+|alarm|setitimer)|select\.\w+|socket\.(AF_UNIX|SO_REUSE\w+)
    |.*\.(add_signal_handler|\w+_unix_(server|connection)|connect_read_pipe|chmod|symlink_to|NamedTemporaryFile)""",
    re.VERBOSE,
)


def not_portable(path: Path) -> list[str]:
    return [f"{path}:{line}: {name}" for line, name in (*imports(path), *uses(path)) if NOT_PORTABLE.fullmatch(name)]


def test_only_one_folder_knows_the_operating_system() -> None:
    checked = {*sources("crdt/*", "transport/*", "mesh/*", "gossamer/*")}
    checked -= {*sources("transport/system/*")}
    wrong = [place for path in sorted(checked) for place in not_portable(path)]
    assert not wrong, "move these to transport/system:\n" + "\n".join(wrong)


@pytest.mark.parametrize("source", ["import fcntl", "from os import killpg", "signal.SIGHUP", "Path(x).chmod(0)"])
def test_code_for_one_system_is_found(source: str, tmp_path: Path) -> None:
    (tmp_path / "module.py").write_text(source)
    assert not_portable(tmp_path / "module.py")


# What a guess at the programmer's meaning is made from: frames, source, bytecode and reference counts.
INTROSPECTION = re.compile(
    r"""(ast|dis|linecache|opcode|tokenize)(\..*)?|sys\.(_getframe\w*|_current_frames|getrefcount|settrace|setprofile)
    |gc\.get_(referrers|referents|objects)|traceback\.(walk_\w+|extract_stack)
    |inspect\.(stack|trace|currentframe|findsource|get(source\w*|\w*frame\w*|closurevars|\w+locals))
    |.*\.(f_(back|code|globals|lasti|lineno|locals)|(cr|gi|ag|tb)_frame|__code__|co_(code|consts|names))""",
    re.VERBOSE,
)

# Each guess is a promise for good. So remove files from this list, and add none. The simulator is exempt.
INTROSPECTING = (
    "crdt/typed/packing.py",
    "crdt/typed/plain.py",
    "mesh/base/own_code.py",
    "mesh/base/tracebacks.py",
    "mesh/cli/output/logs.py",
    "mesh/cli/process/stopping.py",
    "mesh/core/function_threads.py",
    "mesh/extensions/agents/fingerprints.py",
    "mesh/extensions/blobs/sources.py",
    "mesh/integrations/mcp/transports.py",
    "mesh/extensions/tasks/execution/context.py",
    "mesh/extensions/tasks/execution/forgotten.py",
    "mesh/extensions/tasks/execution/names.py",
    "mesh/extensions/tasks/execution/tracebacks.py",
    "mesh/extensions/tasks/journal/error_modules.py",  # reads a module in order not to run it
    "mesh/messaging/calls/registry.py",
    "transport/system/program_end.py",
)


def introspects(path: Path) -> bool:
    return any(INTROSPECTION.fullmatch(name) for _, name in (*imports(path), *uses(path)))


def test_only_the_listed_files_read_frames_source_bytecode_or_reference_counts() -> None:
    checked = {*sources("crdt/*", "transport/*", "mesh/*", "gossamer/*")}
    assert {path.relative_to(ROOT).as_posix() for path in checked if introspects(path)} == {*INTROSPECTING}


@pytest.mark.parametrize(
    "source", ["import dis", "from sys import getrefcount", "inspect.getsource(f)", "task.get_coro().cr_frame"]
)
def test_introspection_is_found(source: str, tmp_path: Path) -> None:
    (tmp_path / "module.py").write_text(source)
    assert introspects(tmp_path / "module.py")
