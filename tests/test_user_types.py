"""The types of the wheel, as a user's strict type checker sees them."""

import inspect
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import typing
import venv
from pathlib import Path

import msgspec
import pytest

from tests.public_api import annotations_of, exported, function_of, members

ROOT = Path(__file__).resolve().parent.parent
APP = ROOT / "tests" / "typed_app.py"


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """The interpreter of an environment that has the wheel, but not the checkout."""
    pytest.importorskip("hatchling", reason="hatchling is not installed (extra `dev`)")
    folder = tmp_path_factory.mktemp("environment")
    venv.create(folder, symlinks=sys.platform != "win32")
    paths = sysconfig.get_paths("venv", vars={"base": folder})
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder], cwd=ROOT, check=True)
    (wheel,) = folder.glob("*.whl")
    shutil.unpack_archive(wheel, paths["purelib"], "zip")
    # Public classes derive from msgspec's. The other dependencies would only slow the checkers down.
    shutil.copytree(Path(msgspec.__file__).parent, Path(paths["purelib"], "msgspec"))
    return shutil.which("python", path=paths["scripts"])


def output_of(checker, *arguments, project):
    pytest.importorskip(checker, reason=f"{checker} is not installed (extra `dev`)")
    done = subprocess.run([sys.executable, "-m", checker, *arguments], cwd=project, capture_output=True, text=True)
    assert done.returncode == 1 and done.stdout, done.stdout + done.stderr
    return done.stdout


def mypy_errors(python, project):
    options = ["--strict", "--output=json", "--cache-dir", os.devnull, "--python-executable", python]
    output = output_of("mypy", *options, APP.name, project=project)
    reports = map(json.loads, output.splitlines())
    return {report["line"]: report["message"] for report in reports if report["severity"] == "error"}


def pyright_errors(python, project):
    (project / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    # With --outputjson, the launcher does not look online for a newer version.
    output = output_of("pyright", "--outputjson", "--pythonpath", python, APP.name, project=project)
    reports = json.loads(output)["generalDiagnostics"]
    return {report["range"]["start"]["line"] + 1: report["message"] for report in reports}


@pytest.mark.parametrize("check", [mypy_errors, pyright_errors], ids=["mypy", "pyright"])
def test_a_strict_checker_reports_the_mistakes_of_an_app_and_nothing_else(check, python, tmp_path):
    shutil.copy(APP, tmp_path)
    lines = APP.read_text(encoding="utf-8").splitlines()
    mistakes = {number for number, line in enumerate(lines, 1) if line.endswith("# mistake")}
    errors = check(python, tmp_path)
    wrong = [f"line {number}: {errors.get(number, 'not reported')}" for number in sorted(errors.keys() ^ mistakes)]
    assert not wrong, "\n".join(wrong)


def public_signatures():
    """The name of each public function or method, with the annotations of its overloads."""
    for path, thing in exported().items():
        if path.startswith("gossamer.Blocking"):  # checkers read their stub, which is generated from the others
            continue
        for name, member in members(thing).items() if inspect.isclass(thing) else [("", thing)]:
            if name != "__init__" and (function := function_of(member)) is not None:
                variants = typing.get_overloads(function) or [function]
                yield f"{path}.{name}", [annotations_of(variant) for variant in variants]


def test_no_public_function_returns_a_mere_awaitable():
    """``create_task`` does not accept one, and checkers do not report a forgotten ``await`` on it."""
    results = [(name, str(variant.get("return"))) for name, variants in public_signatures() for variant in variants]
    assert [name for name, result in results if re.match(r"[\w.]*Awaitable\b", result)] == []


def test_each_returns_argument_gives_its_type_to_the_result():
    def is_typed(variant):
        variable = re.match(r"type\[(\w+)\]", variant.get("returns", ""))
        return variable is not None and variable[1] in re.findall(r"\w+", variant["return"])

    found = {name: variants for name, variants in public_signatures() if any("returns" in it for it in variants)}
    assert "gossamer.Node.call" in found
    assert [name for name, variants in found.items() if not any(map(is_typed, variants))] == []
