"""The pages' code runs as it is printed: Python in a world or in processes of its own, commands with their output."""

from __future__ import annotations

import ast
import asyncio
import contextlib
import os
import re
import signal
import subprocess
import sys
import sysconfig
import textwrap
import tomllib
import uuid
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiohttp.test_utils import TestClient, TestServer

from gossamer import NotReached
from gossamer.mesh.base import extensions
from gossamer.sim import World
from tests.lan.lan import eventually
from tests.public_api import MODULES, listed

ROOT = Path(__file__).resolve().parent.parent
BLOCK = re.compile(r"```(python|console)\n(.*?)```", re.S)
PAGES = [ROOT / "README.md", ROOT / "examples/README.md", *sorted((ROOT / "docs").rglob("*.md"))]
PAGE_PATH = re.compile(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?")
PACKAGES = ("gossamer", "crdt", "mesh", "sim", "transport")  # the last four can be imported only in a checkout
COLUMNS_MAX = 100  # what docs/theme/extra.css fits into a window of 1,280 pixels
NUMBER = re.compile(r"(?P<line>\.py:\d+)|\d+(\.\d+)?")


def blocks(page: str) -> list[tuple[str, str]]:
    """The kind and text of each block of a page. A command that continues after a backslash becomes one line."""
    found = BLOCK.findall((ROOT / page).read_text(encoding="utf-8"))
    return [(kind, re.sub(r"\\\n *", "", text) if kind == "console" else text) for kind, text in found]


def readme_without_dask() -> list[tuple[str, str]]:
    """The blocks that need no extra. ``tests/lan/test_tutorial.py`` runs the others."""
    return [(kind, text) for kind, text in blocks("README.md") if "gossamer.dask" not in text]


def environment() -> dict[str, str]:
    """Where a page starts pytest, plugins of others that happen to be installed would take a second each time."""
    alone = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return {**os.environ, **alone, "PYTHONPATH": str(ROOT), "COLUMNS": "200"}


def told(command: str, cwd: Path) -> tuple[int, str]:
    """Its exit code and all that it printed."""
    program = {"gossamer": ["-m", "gossamer"], "pytest": ["-m", "pytest", "-p", "gossamer.pytest_plugin", "-q"]}
    name, *arguments = command.split()
    done = subprocess.run(
        [sys.executable, *program[name], *arguments], cwd=cwd, env=environment(), capture_output=True, text=True,
        check=False,
    )  # fmt: skip
    return done.returncode, done.stdout + done.stderr


def runs(console: str, cwd: Path) -> str:
    """Each ``$`` line is run; the lines below it are among what it prints, whatever the numbers; ``[exit N]`` is so."""
    for each in re.split(r"^\$ ", console, flags=re.M)[1:]:
        command, *expected = each.strip().split("\n")
        wanted = 0
        if expected and (code := re.fullmatch(r"\[exit (\d)\]", expected[-1])):
            wanted = int(code[1])
            expected.pop()
        exit_code, said = told(command, cwd)
        assert exit_code == wanted, f"{command}: {said}"
        masked = without_numbers(said)
        for line in expected:
            assert without_numbers(line) in masked, f"{command} did not print {line!r}, but: {said}"
    return said


def without_numbers(text: str) -> str:
    """Times and counts are others each time; the line of a program is not."""
    return NUMBER.sub(lambda found: found["line"] or "#", text)


def test_every_link_leads_somewhere() -> None:
    """To a file and a heading that exist."""
    lost = []
    for page in (*PAGES, ROOT / "CHANGELOG.md", ROOT / "CONTRIBUTING.md", ROOT / "SECURITY.md"):
        for link in re.findall(r"\]\(([^)\s]+)\)", page.read_text(encoding="utf-8")):
            if link.startswith("http"):
                continue
            path, _, heading = link.partition("#")
            target = (page.parent / path).resolve() if path else page
            if not exists(target, heading):
                lost.append(f"{page.relative_to(ROOT)}: {link}")
    assert not lost, lost


def test_every_page_named_outside_the_manual_exists() -> None:
    """Errors, docstrings, examples and deployment files name pages by their path from the root."""
    folders = ("bench", "crdt", "deploy", "examples", "gossamer", "mesh", "sim", "transport")
    files = [*ROOT.iterdir(), *(file for folder in folders for file in (ROOT / folder).rglob("*"))]
    named = [
        (file, path, heading)
        for file in files
        if file.is_file() and file.suffix != ".pyc"
        for path, heading in PAGE_PATH.findall(file.read_text(encoding="utf-8", errors="replace"))
    ]
    assert named
    lost = [f"{file}: {path}#{heading}" for file, path, heading in named if not exists(ROOT / path, heading)]
    assert not lost, lost


def exists(target: Path, heading: str) -> bool:
    return target.exists() and (not heading or heading in headings(target))


def test_all_pages_are_in_the_navigation_once() -> None:
    site = re.findall(r"^ *- (?:.*: )?(\S+\.md)", (ROOT / "mkdocs.yml").read_text(encoding="utf-8"), re.M)
    site.remove("examples/README.md")  # a hook adds it
    assert sorted(ROOT / "docs" / each for each in site) == sorted((ROOT / "docs").rglob("*.md"))


def test_each_release_in_the_changelog_has_the_same_three_parts() -> None:
    """Except for the first release, which had nothing to change or fix."""
    _, *releases, _ = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")
    assert releases
    for release in releases:
        assert re.findall(r"^\*\*(.*)\*\*$", release, re.M) == ["Action needed", "New", "Fixed"], release


def test_all_examples_are_in_their_index_once() -> None:
    folder = ROOT / "examples"
    indexed = re.findall(r"^\| \[.*?\]\((.*?)\)", (folder / "README.md").read_text(encoding="utf-8"), re.M)
    assert sorted(indexed) == sorted({file.relative_to(folder).parts[0] for file in folder.rglob("*.py")})


def test_code_fits_the_width_of_a_page() -> None:
    """Output is exempt, since a page must show it as it is printed. The site wraps it."""
    wide = []
    for page in (*PAGES, ROOT / "CONTRIBUTING.md"):
        for kind, text in re.findall(r"^```(\w*)\n(.*?)^```", page.read_text(encoding="utf-8"), re.S | re.M):
            if kind in {"json", "text"}:
                continue
            if kind == "console":
                text = "\n".join(re.findall(r"^\$ (?:.*\\\n)*.*", text, re.M))
            wide += [f"{page.relative_to(ROOT)}: {line}" for line in text.splitlines() if len(line) > COLUMNS_MAX]
    assert not wide, wide


def test_every_extra_is_explained() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["optional-dependencies"]
    pages = ("docs/installation.md", "docs/reference/dependencies.md")
    text = "".join((ROOT / page).read_text(encoding="utf-8") for page in pages)
    assert [extra for extra in extras if f"`{extra}`" not in text] == []


def test_pages_import_only_public_names() -> None:
    wrong = []
    public = {module: listed(module) for module in MODULES}
    for page in PAGES:
        for kind, text in blocks(str(page)):
            for node in ast.walk(ast.parse(text if kind == "python" else "")):
                if isinstance(node, ast.Import):
                    found = [each.name for each in node.names if each.name not in public]
                elif isinstance(node, ast.ImportFrom) and node.module:
                    allowed = public.get(node.module, ())
                    found = [f"{node.module}.{each.name}" for each in node.names if each.name not in allowed]
                    found = [name for name in found if name not in public]
                else:
                    continue
                wrong += [f"{page.name}: {each}" for each in found if each.partition(".")[0] in PACKAGES]
    assert not wrong, wrong


def test_pages_name_no_internal_module_and_no_old_call() -> None:
    """Also outside of code blocks. ``node.map`` takes only a key; the call with items is ``call_each``."""
    old = re.compile(r"node\.map(`|\([^()]*,)|await node\.map|\b(from|in) `(mesh|sim|crdt)`")
    dotted = re.compile(r"`((?:mesh|sim|crdt|transport|gossamer\.mesh|gossamer\.transport)(?:\.\w+)+)")
    wrong = []
    for page in PAGES:
        if page.name not in {"architecture.md", "wire-format.md"}:
            text = page.read_text(encoding="utf-8")
            wrong += [f"{page.name}: {each[0]}" for each in old.finditer(text)]
            wrong += [f"{page.name}: {each}" for each in dotted.findall(text) if each != "mesh.secret"]
    assert not wrong, wrong


def test_pages_run_no_module_by_the_name_of_its_folder() -> None:
    """Such a command works in a checkout, but not where gossamer is installed."""
    command = re.compile(r"(?:-m|-p|--pyargs) (?:crdt|mesh|sim|transport)\.[\w.]+")
    pages = (*PAGES, ROOT / "CONTRIBUTING.md")
    wrong = [f"{page.name}: {found}" for page in pages for found in command.findall(page.read_text(encoding="utf-8"))]
    assert not wrong, wrong


def test_the_map_of_the_code_names_what_is_there() -> None:
    """Every file and folder on it exists, and every package is on it."""
    named = set(
        re.findall(r"`((?:crdt|transport|mesh|sim|tests)/[\w./]*)`", (ROOT / "docs/architecture.md").read_text())
    )
    assert [path for path in sorted(named) if not (ROOT / path).exists()] == []
    folders = [each.parent for each in ROOT.glob("mesh/*/__init__.py")]
    assert {f"{each.relative_to(ROOT)}/" for each in folders} | {"crdt/", "transport/", "sim/"} <= named
    drawing = (ROOT / "docs/architecture.md").read_text(encoding="utf-8").split("```")[1]
    assert {*extensions.NAMES} <= {*drawing.split()}


def headings(page: Path) -> set[str]:
    """As GitHub names them in links."""
    found = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.M)
    return {re.sub(r"[^\w\- ]", "", each.lower()).strip().replace(" ", "-") for each in found}


@pytest.fixture
def workshop(tmp_path: Path) -> Path:
    """A folder in which commands find the examples."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    return tmp_path


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_the_course(workshop: Path) -> None:
    follow_simulator_page("docs/tutorials/simulator.md", workshop)
    page = (workshop / "transfers.html").read_text(encoding="utf-8")
    assert all(text in page for text in ("POST /transfer", "cents = cents - 1", "after the commit at bank.py:", "999"))


def test_the_recipes_for_simulated_tests(workshop: Path) -> None:
    follow_simulator_page("docs/guides/simulator-recipes.md", workshop)


def follow_simulator_page(page: str, workshop: Path) -> None:
    found = blocks(page)
    assert found
    said = ""
    for kind, text in found:
        if kind == "console":
            if failed := re.search(r"^seed: (\d+)", said, re.M):
                text = re.sub(r"--seed \d+", f"--seed {failed[1]}", text)
            said = runs(text, workshop)
        elif named := re.match(r"# (\S+\.py)\n", text):
            (workshop / named[1]).write_text(text)
        else:
            (workshop / "block.py").write_text(text)
            done = subprocess.run(
                [sys.executable, "block.py"], cwd=workshop, env=environment(), capture_output=True, text=True,
                timeout=300, check=False,
            )  # fmt: skip
            assert done.returncode == 0, f"{text}\n{done.stderr}"


class Reader:
    """Follows a page in one folder, as a person would: saves each file, and types each command into a shell.

    A command whose comment has "keeps running" stays in its terminal. One whose comment has "Ctrl-C" is interrupted,
    and with "Ctrl-C in both" the previous one too. All others must exit with 0. The lines below a command must be
    among its output, in order; "…" stands for any text. The next command is typed once they have appeared.
    """

    def __init__(self, folder: Path, cleanup: contextlib.ExitStack) -> None:
        self.folder, self.cleanup = folder, cleanup
        self.running: list[subprocess.Popen[str]] = []
        self.variables = {
            **{name: value for name, value in environment().items() if not name.startswith("GOSSAMER_")},
            "PATH": sysconfig.get_path("scripts") + os.pathsep + os.environ["PATH"],
            "XDG_STATE_HOME": str(folder / "state"),
            "PYTHONUNBUFFERED": "1",  # as in a terminal
        }

    def follow(self, found: list[tuple[str, str]]) -> None:
        for kind, text in found:
            if kind == "python":
                (self.folder / text.split("\n")[0].removeprefix("# ")).write_text(text, encoding="utf-8")
            else:
                for each in re.split(r"^\$ ", text, flags=re.M)[1:]:
                    self.type(*each.strip().split("\n"))
        for process in self.running:  # the page has stopped all that it started
            process.communicate()

    def type(self, command: str, *expected: str) -> str:
        """Returns what the command has printed so far."""
        comment = command.partition(" # ")[2]
        stays = "keeps running" in comment or "Ctrl-C" in comment
        process = subprocess.Popen(
            **self.launch(command, stays),
            cwd=self.folder,
            env=self.variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
        )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        assert process.stdout is not None
        output = ""
        for wanted in expected:
            for line in process.stdout:
                print(line, end="")  # pytest shows it if the wanted line never comes
                output += line
                if re.fullmatch(re.escape(wanted).replace("…", ".*"), line.rstrip()):
                    break
            else:
                pytest.fail(f"{command} did not print {wanted!r}, but:\n{output}")
        if not stays:
            output += process.stdout.read()
            assert process.wait() == 0, f"{command}:\n{output}"
            return output
        self.running.append(process)
        for _ in range(comment.count("Ctrl-C") + comment.count("Ctrl-C in both")):
            interrupted = self.running.pop()
            self.press_ctrl_c(interrupted)
            last_words, _ = interrupted.communicate()
            assert "Traceback" not in last_words, last_words
        return output

    def succeeds(self, command: str) -> bool:
        return subprocess.call(command, shell=True, cwd=self.folder, env=self.variables) == 0

    def launch(self, command: str, stays: bool) -> dict[str, Any]:
        return {"args": f"exec {command}" if stays else command, "shell": True}

    def press_ctrl_c(self, process: subprocess.Popen[str]) -> None:
        process.send_signal(signal.SIGINT)


@pytest.mark.posix
def test_the_readme_runs_as_typed_and_in_order(tmp_path: Path) -> None:
    """Except for its first block, which installs gossamer and runs these tests. CI runs the targets of that one."""
    (_, install), *rest = readme_without_dask()
    targets = re.findall(r"^\$ (make \w+)", install, re.M)
    assert targets and all(each in (ROOT / ".ci/run").read_text(encoding="utf-8") for each in targets)
    with contextlib.ExitStack() as cleanup:
        Reader(tmp_path, cleanup).follow(rest)
    assert "visits.py" in (tmp_path / "visits.html").read_text(encoding="utf-8")


@pytest.mark.posix
@pytest.mark.usefixtures("own_mesh")  # a node of the default mesh with another secret would cause a warning
def test_the_table_of_the_readme_prints_its_rows_and_no_warning(tmp_path: Path) -> None:
    program, (_, console) = (block for block in blocks("README.md") if "sales.py" in block[1])
    create_secret, command, shown = console.replace("$ ", "").split("\n", 2)
    with contextlib.ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.follow([program])
        reader.type(create_secret)
        assert reader.type(command) == shown


def test_the_readme_begins_with_its_commands_and_a_short_program() -> None:
    beginning = (ROOT / "README.md").read_text(encoding="utf-8").partition("\n## ")[0]
    (_, commands), (kind, program), *_ = BLOCK.findall(beginning)
    assert "$ make demo" in commands and "$ make test" in commands
    assert kind == "python"
    assert len([line for line in program.splitlines() if line and not line.startswith("#")]) <= 12


@pytest.mark.slow
@pytest.mark.posix
def test_the_tutorial_on_tasks_runs_as_typed_and_in_order(tmp_path: Path) -> None:
    with contextlib.ExitStack() as cleanup:
        Reader(tmp_path, cleanup).follow(blocks("docs/tutorials/first-task.md"))


@pytest.mark.slow
@pytest.mark.posix
def test_the_guide_to_pairing_runs_on_two_machines(tmp_path: Path) -> None:
    """Each is a folder with its own state. A comment says on which of them a command is typed."""
    with contextlib.ExitStack() as cleanup:
        first, other = machines = [Reader(tmp_path / name, cleanup) for name in ("kitchen", "laptop")]
        for machine in machines:
            machine.folder.mkdir()
            machine.variables["GOSSAMER_NAME"] = machine.folder.name
        code = ""
        for entry in re.split(r"^\$ ", "".join(text for _, text in blocks("docs/operations/pairing.md")), flags=re.M)[
            1:
        ]:
            command, *expected = entry.strip().split("\n")
            if command.startswith("gossamer pair"):
                code = first.type(f"{command} and keeps running", re.sub(r"\d{8}", "…", *expected)).split()[-1]
            elif "--pair" in command:
                other.type(re.sub(r"\d{8}", code, command), *expected)
            elif "on the new machine" in command:
                eventually(partial(other.succeeds, command), within_s=60)  # a person takes longer than the write
                other.type(command, *expected)
            else:
                for machine in machines if "on each machine" in command else [first]:
                    machine.type(command, *expected)


@pytest.mark.parametrize("console", ["$ false", "$ echo one\ntwo", "$ echo one; echo two\ntwo\none"])
@pytest.mark.posix
def test_the_reader_notices_a_wrong_page(console: str, tmp_path: Path) -> None:
    with pytest.raises((AssertionError, pytest.fail.Exception)), contextlib.ExitStack() as cleanup:
        Reader(tmp_path, cleanup).follow([("console", console)])


def test_the_first_agent(capsys: pytest.CaptureFixture[str]) -> None:
    exec(compile(alone(blocks("docs/guides/agents.md")[0][1]), "agents.md", "exec"), {})
    assert capsys.readouterr().out == "hello in en\n"


def test_the_casts_for_type_checkers(capsys: pytest.CaptureFixture[str]) -> None:
    ((_, code),) = blocks("docs/guides/type-checking.md")
    exec(compile(code, "type-checking.md", "exec", dont_inherit=True), {})
    assert capsys.readouterr().out == "HELLO!\n"


def test_the_example_of_settings() -> None:
    exec(compile(blocks("docs/reference/settings.md")[0][1], "settings.md", "exec"), {})


async def _asked_of_itself(block: Any) -> None:
    """The kitchen tells the block too, for its handlers: what it asks of the kitchen is not for itself."""
    with contextlib.suppress(NotReached):
        await block()


def _in_a_world(text: str, names: dict[str, Any]) -> None:
    """A piece of a program with a ``node``: told on both nodes of a world, as the body of a coroutine."""
    body = "async def block():\n" + textwrap.indent(text, "    ")
    with World(seed=1) as world:
        kitchen, hall = world.spawn(names=["kitchen", "hall"])
        world.run_for(2.0)
        for each in (kitchen, hall):
            scope: dict[str, Any] = {**names, "node": each.node}
            exec(compile(ast.parse(body), "quick-start.md", "exec"), scope)
            if each is kitchen:
                world.start_in(each, _asked_of_itself(scope["block"]))
                world.run_for(1.0)
            else:
                world.run_in(each, scope["block"](), within=10.0)


def test_the_first_messages(tmp_path: Path) -> None:
    code = blocks("docs/guides/messages.md")[0][1].replace("change me", uuid.uuid4().hex)
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=300,
        check=False,
    )  # fmt: skip
    assert done.stdout == "bob received: hello\nbob answered: 6\n", done.stderr


def test_private_records(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    ((_, code),) = blocks("docs/concepts/consistency.md")
    exec(compile(code, "consistency.md", "exec"), {})
    assert capsys.readouterr().out.strip() == code.rsplit("# ", 1)[1].split("\n")[0]


def test_blobs(tmp_path: Path) -> None:
    code = blocks("docs/guides/blobs.md")[0][1].replace("change me", uuid.uuid4().hex)
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=300,
        check=False,
    )  # fmt: skip
    assert done.stdout == "1400000 bytes\n", done.stderr


def test_calls_are_measured_as_the_page_says(tmp_path: Path) -> None:
    code = blocks("docs/guides/events-and-logs.md")[0][1]
    printed = (
        (ROOT / "docs/guides/events-and-logs.md").read_text(encoding="utf-8").split("```text\n")[1].split("```")[0]
    )
    done = subprocess.run(
        [sys.executable, "-c", alone(code)], cwd=tmp_path, env=environment(), capture_output=True, text=True,
        timeout=300, check=False,
    )  # fmt: skip
    assert done.stdout == printed, done.stderr


@pytest.mark.slow
@pytest.mark.posix
def test_the_tills_of_the_quick_start_share_and_keep_their_table(tmp_path: Path) -> None:
    program, *rest = blocks("docs/tutorials/quick-start.md")
    commands = [(kind, text) for kind, text in rest if kind == "console"]
    assert commands
    with contextlib.ExitStack() as cleanup:
        Reader(tmp_path, cleanup).follow([program, *commands])


def test_the_quick_start(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for kind, text in blocks("docs/tutorials/quick-start.md"):
        if kind != "python" or text.startswith(("# till.py", "# cell.py", "# test_")):
            continue
        if "asyncio.run(" in text:
            _in_two_processes(text, tmp_path)
        elif "web.run_app(" in text:
            asyncio.run(_as_a_web_app(alone(text)))
        elif "with Node(" in text:
            exec(compile(alone(text), "quick-start.md", "exec"), {})
            assert capsys.readouterr().out.strip() == text.rsplit("# ", 1)[1].strip()
        else:
            _in_a_world(text, {})


def alone(text: str) -> str:
    """With a secret of this test's own."""
    return re.sub(r'secret="[^"]*"', f'secret="{uuid.uuid4().hex}"', text)


async def _as_a_web_app(text: str) -> None:
    """Served, and asked, as often as it takes to see it count."""
    scope: dict[str, Any] = {}
    exec(compile(text.replace("web.run_app(app)", ""), "quick-start.md", "exec"), scope)
    async with TestClient(TestServer(scope["app"])) as client:
        assert [await (await client.get("/")).json() for _ in range(2)] == [{"hits": 1}, {"hits": 2}]


def _in_two_processes(text: str, folder: Path) -> None:
    """A whole program: told twice at once, under two names and a secret of this test's own, until both see a change."""
    text = alone(text)
    started = []
    try:
        for name in ("kitchen", "hall"):
            file = folder / f"{name}.py"
            file.write_text(text.replace('"kitchen"', f'"{name}"'))
            started.append(subprocess.Popen([sys.executable, "-u", str(file)], stdout=subprocess.PIPE, text=True,
                                            env=environment()))  # fmt: skip
        for each in started:
            assert each.stdout is not None
            assert any("visits" in line or "lights" in line for line in each.stdout)
    finally:
        for each in started:
            each.kill()
            each.communicate()
