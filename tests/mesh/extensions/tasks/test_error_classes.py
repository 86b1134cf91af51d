"""A recorded error has its class in a process that has not imported it, and a record runs no other module."""

import gc
import py_compile
import subprocess
import sys
from pathlib import Path

import pytest

from gossamer.mesh.extensions.tasks.journal.failures import describe, rebuild

FILES = {
    "till.py": "class Declined(Exception):\n    is_final = True\nclass Card:\n    class Expired(KeyError): pass",
    "bank/__init__.py": "",
    "bank/base.py": "class BankError(OSError): pass",
    "bank/cards.py": "from bank import base\nclass Blocked(base.BankError): pass",
    "cloud/api/errors.py": "class Throttled(RuntimeError): pass",  # in namespace packages
    "legacy.py": "class Refused(IOError): pass\nclass Busy(Refused): pass",  # as in requests
    "sealed.py": "class Closed(ValueError): pass",  # shipped without its source
}
CLASSES = [
    "till:Declined",
    "till:Card.Expired",
    "bank.cards:Blocked",
    "cloud.api.errors:Throttled",
    "legacy:Busy",
    "sealed:Closed",
    "httpx:ConnectError",  # its class statement is in another module
    "anyio:BrokenResourceError",  # its package loads it on first use
    "sqlite3:IntegrityError",
    "csv:Error",
    "gossamer:MeshUnreachable",
    "gossamer:LeaseLost",
]
RECORD = """
import pickle, pkgutil, sys
from gossamer.mesh.extensions.tasks.journal.failures import describe
errors = [pkgutil.resolve_name(name)("no") for name in sys.argv[1:]]
errors[-1] = ExceptionGroup("all", [errors[-1]])
sys.stdout.buffer.write(pickle.dumps([describe(error) for error in errors]))
"""
REPLAY = """
import pickle, pkgutil, sys
from gossamer.mesh.extensions.tasks.journal.failures import rebuild
*errors, group = map(rebuild, pickle.load(sys.stdin.buffer))
for name, error in zip(sys.argv[1:], [*errors, *group.exceptions]):
    assert type(error) is pkgutil.resolve_name(name), name
"""


def write(folder: Path, files: dict[str, str]) -> None:
    for name, source in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(source)


def record_and_replay(folder: Path, classes: list[str]) -> None:
    records = subprocess.check_output([sys.executable, "-c", RECORD, *classes], cwd=folder)
    subprocess.run([sys.executable, "-c", REPLAY, *classes], cwd=folder, input=records, check=True)


def test_an_error_has_its_class_in_a_process_that_has_not_imported_it(tmp_path: Path) -> None:
    write(tmp_path, FILES)
    py_compile.compile(str(tmp_path / "sealed.py"), str(tmp_path / "sealed.pyc"))
    (tmp_path / "sealed.py").unlink()
    record_and_replay(tmp_path, CLASSES)


def test_a_generic_error_has_its_class_in_a_process_that_has_not_imported_it(tmp_path: Path) -> None:
    write(tmp_path, {"orders.py": "class Rejected[T](Exception): pass"})
    record_and_replay(tmp_path, ["orders:Rejected"])


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("script", "Missing"),
        ("script", "Model"),
        ("script", "main"),
        ("script.inner", "Missing"),
        ("tool", "Missing"),
        ("tool.absent", "Missing"),
        ("tool.plain", "Missing"),
        ("tool.__main__", "Usage"),
        ("this", "Missing"),
    ],
)
def test_a_record_runs_no_module_that_lacks_its_error(tmp_path: Path, monkeypatch, module: str, name: str) -> None:
    mark = f"open({str(tmp_path / 'ran')!r}, 'w').close()\n"
    script = "class Model(dict): pass\ndef main(kind=Exception): pass\ntry: main()\nexcept Exception: pass"
    usage = "class Usage(Exception): pass"
    files = {"script.py": script, "tool/__init__.py": "", "tool/plain.py": "", "tool/__main__.py": usage}
    write(tmp_path, {file: mark + source for file, source in files.items()})
    monkeypatch.syspath_prepend(tmp_path)
    failure = describe(type(name, (Exception,), {"__module__": module})("forged"))
    gc.collect()
    assert str(rebuild(failure)) == "forged"
    assert module not in sys.modules and not (tmp_path / "ran").exists()
