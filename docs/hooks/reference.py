"""A hook of MkDocs that generates the reference from the code: all public names, settings, metrics and errors.

A name is public if it is in ``__all__`` of one of ``MODULES``. Each object is described once, under the first name that
it has there. mkdocstrings renders the lines that begin with ``:::``.
"""

from __future__ import annotations

import ast
import dataclasses
import functools
import html
import inspect
import json
import re
import textwrap
from annotationlib import Format
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

import gossamer
from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.base.setting_names import variable_of
from gossamer.mesh.cli.config.settings import setting_keys
from gossamer.mesh.extensions.agents.cli.commands import run
from gossamer.mesh.extensions.observe.metrics.exposition import PREFIX
from gossamer.mesh.integrations.gateway.http.open_requests import OpenRequests
from gossamer.sim import World

MODULES = ("gossamer", "gossamer.sim", "gossamer.crdt", "gossamer.a2a", "gossamer.mcp", "gossamer.dask", "gossamer.yjs")
# Importing these needs Dask, which the site does not install. mkdocstrings only reads their source.
NOT_IMPORTED = {"MeshCluster"}
PLACEHOLDER = re.compile(r"^\*`make docs` generates .*$", re.M)

# The title of each page, and the class that comes first on it.
PAGES = {
    "node": ("Node", "Node"),
    "blocking": ("Without asyncio", "BlockingNode"),
    "state": ("Spaces and values", "Space"),
    "messages": ("Messages", "Message"),
    "agents": ("Agents", "Agent"),
    "tasks": ("Tasks", "TaskContext"),
    "client": ("Client", "Client"),
    "blobs": ("Blobs", "Blobs"),
    "locks": ("Locks, leaders and keys", "Lock"),
    "backups": ("Backups", "Backup"),
    "archive": ("The archive", "Archive"),
    "brokers": ("Brokers", "Route"),
    "discovery": ("Discovery and registries", "Registry"),
    "extensions": ("Extensions", "Extension"),
    "events": ("Events", "Fact"),
    "sim": ("gossamer.sim", "World"),
    "crdt": ("gossamer.crdt", "Document"),
    "a2a": ("gossamer.a2a", "A2AGateway"),
    "mcp": ("gossamer.mcp", "MCPGateway"),
    "dask": ("gossamer.dask", "MeshCluster"),
    "yjs": ("gossamer.yjs", "Rooms"),
}
# The page of a name of ``gossamer``, by a part of the module that defines it. All other names are on the page "node".
PAGE_OF_PACKAGE = {
    "crdt": "state",
    "state": "state",
    "messaging": "messages",
    "agents": "agents",
    "gateway": "agents",
    "tasks": "tasks",
    "blobs": "blobs",
    "quotas": "agents",
    "values": "messages",
    "extension": "extensions",
    "client": "client",
    "reasons": "events",
    "consensus": "locks",
    "backup": "backups",
    "archive": "archive",
    "brokers": "brokers",
    "registries": "discovery",
}
# Names whose module says nothing about their topic.
PAGE_OF_NAME = {
    "Announcement": "discovery",
    "Discovery": "discovery",
    "Hint": "discovery",
    "Peer": "extensions",
    "Timer": "extensions",
    "Url": "extensions",
}


@dataclasses.dataclass
class Public:
    """A public name. ``path`` is the name under which its object is described."""

    module: str
    name: str
    value: Any
    path: str
    is_described_here: bool

    @property
    def page(self) -> str:
        if inspect.isclass(self.value):
            if issubclass(self.value, BaseException):
                return "errors"
            if issubclass(self.value, gossamer.Fact):
                return "events"
            if self.value in setting_groups():
                return "settings"
        if self.module != "gossamer":
            return self.module.removeprefix("gossamer.")
        if self.name.startswith("Blocking"):
            return "blocking"
        if self.name in PAGE_OF_NAME:
            return PAGE_OF_NAME[self.name]
        parts = getattr(self.value, "__module__", "").split(".")
        return next((PAGE_OF_PACKAGE[each] for each in parts if each in PAGE_OF_PACKAGE), "node")

    @property
    def link(self) -> str:
        return f"[`{self.name}`][{self.path}]"


@functools.cache
def public_names() -> list[Public]:
    found: list[Public] = []
    paths: dict[object, str] = {}
    for module in map(import_module, MODULES):
        values = {name: None if name in NOT_IMPORTED else getattr(module, name) for name in _listed_names(module)}
        for name in sorted(values, key=lambda name: name != getattr(values[name], "__name__", name)):  # aliases last
            value, path = values[name], f"{module.__name__}.{name}"
            if inspect.isfunction(value) and value.__module__.endswith(f".{name}"):
                path = f"{value.__module__}.{name}"  # mkdocstrings would find the module of the same name
            first = paths.setdefault(value, path) if callable(value) else path
            found.append(Public(module.__name__, name, value, first, is_described_here=first == path))
    return sorted(found, key=lambda each: each.name.lower())


def _listed_names(module: Any) -> list[str]:
    """``__all__`` as it is written. At run time it lacks the names of extras that are not installed."""
    path = Path(module.__file__)
    stub = path.with_suffix(".pyi")
    source = (stub if stub.exists() else path).read_text(encoding="utf-8")
    for node in ast.parse(source).body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
            return list(ast.literal_eval(node.value))
    raise LookupError(f"{module.__name__} has no __all__")


def names_on(page: str) -> list[Public]:
    return [each for each in public_names() if each.is_described_here and each.page == page]


def on_config(config: Any) -> None:
    (reference,) = (each["Reference"] for each in config.nav if "Reference" in each)
    (section,) = (each["Python API"] for each in reference if "Python API" in each)
    section.extend({title: f"reference/{page}.md"} for page, (title, _) in PAGES.items())


def on_files(files: Files, config: Any) -> None:
    for page in PAGES:
        path = f"reference/{page}.md"
        if path in files.src_uris:
            raise ValueError(f"docs/{path} has the path of a generated page: rename it")
        files.append(File.generated(config, path, content="\n\n".join(_api_page(page))))


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    generators = {
        "reference/api.md": _index,
        "reference/settings.md": _settings,
        "reference/errors.md": _errors,
        "reference/metrics.md": _metrics,
        "reference/simulator.md": _differences_from_linux,
    }
    if (generate := generators.get(page.file.src_uri)) is None:
        return markdown
    markdown = re.sub(r"^\|.*", lambda row: _linked(row[0]), markdown, flags=re.M)
    markdown, count = PLACEHOLDER.subn(lambda _: "\n\n".join(generate()), markdown)
    if count != 1:
        raise LookupError(f"{page.file.src_uri} needs one line that matches {PLACEHOLDER.pattern}")
    return markdown


def on_page_content(_html: str, page: Any, config: Any, **_: Any) -> None:
    """Let annotations link to a class by its defining module, also if a stub describes it, as for ``Agent``."""
    for each in names_on(page.file.src_uri.removeprefix("reference/").removesuffix(".md")):
        if inspect.isclass(each.value) and is_own_code(each.value.__module__):  # ``Value`` is ``typing.Any``
            defined_as = f"{each.value.__module__}.{each.value.__qualname__}"
            config.plugins["autorefs"].register_anchor(page, defined_as, each.path, primary=False)


def _differences_from_linux() -> Iterator[str]:
    """The list by which CPython's tests are judged, without the names of their cases."""
    table = Path(__file__).parents[2] / "tests/sim/cpython/differences.md"
    yield re.sub(" <!--.*-->", "", table.read_text(encoding="utf-8"))


# -- names -------------------------------------------------------------------------------------------------------------


def _linked(text: str) -> str:
    """``text`` with a link at each public name. Of two namesakes, that of ``gossamer`` is meant."""
    links = {public.name: public.link for public in reversed(public_names())}
    return re.sub(r"(?<!\[)`(\w+)`", lambda found: links.get(found[1], found[0]), text)


def _index() -> Iterator[str]:
    titles = {page: title for page, (title, _) in PAGES.items()} | {"settings": "Settings", "errors": "Errors"}
    for module in MODULES:
        names = [each for each in public_names() if each.module == module]
        yield f"## {module}"
        if module != "gossamer":
            yield ", ".join(each.link for each in names)
            continue
        for page, title in titles.items():
            if links := ", ".join(each.link for each in names if each.page == page):
                yield f"**[{title}]({page}.md):** {links}"


def _api_page(page: str) -> Iterator[str]:
    title, first = PAGES[page]
    yield f"# {title}"
    if title in MODULES:
        yield inspect.getdoc(import_module(title)) or ""
        others = [each.link for each in public_names() if each.module == title and each not in names_on(page)]
        if others:
            yield f"Also in this module, and described on other pages: {', '.join(others)}."
    else:
        yield "Import these names from `gossamer`."
    for each in sorted(names_on(page), key=lambda each: each.name != first):
        if page == "events":
            yield _described(each, show_attribute_values=True, inherited_members=False, members_order="source")
        elif each.name == "CoreNode":  # ``Node`` shows its members
            yield _described(each, members=False, inherited_members=False, merge_init_into_class=False)
        else:
            is_constant = isinstance(each.value, int)
            yield _described(each, show_attribute_values=is_constant, merge_init_into_class=_can_be_made(each.value))


def _described(name: Public, **options: object) -> str:
    return f"::: {name.path}\n    options: {json.dumps(options)}"


def _can_be_made(cls: Any) -> bool:
    """Whether a program can call this class: it has no internal field, and no required argument of an internal type."""
    if dataclasses.is_dataclass(cls):
        return "Internal: " not in (cls.__doc__ or "")
    if not inspect.isclass(cls) or not inspect.isfunction(cls.__init__):
        return True
    required = [
        each
        for each in inspect.signature(cls.__init__, annotation_format=Format.STRING).parameters.values()
        if each.default is each.empty
    ]
    types = {word for each in required for word in re.findall(r"\b[A-Z]\w+", str(each.annotation))}
    types -= {"None", *(each.name for each in public_names())}
    scope = cls.__init__.__globals__  # it lacks our types that are imported for annotations only
    return not any(is_own_code(getattr(scope.get(each, cls), "__module__", None)) for each in types)


# -- settings ----------------------------------------------------------------------------------------------------------


@functools.cache
def setting_groups() -> dict[type, str]:
    """Each class of settings, and the expression that leads to it."""
    groups: dict[type, str] = {}

    def add(default: Any, place: str) -> None:
        groups[type(default)] = place
        for field in reversed(dataclasses.fields(default)):  # so that the protocols come last
            if dataclasses.is_dataclass(value := getattr(default, field.name)):
                add(value, f"{place}.{field.name}")

    add(gossamer.NodeConfig(), "config")
    add(import_module("gossamer.a2a").Limits(), "limits")
    add(import_module("gossamer.yjs").RoomLimits(), "limits")
    return groups


def _settings() -> Iterator[str]:
    names = {each.value: each for each in names_on("settings")}
    keys = {(group, key.rpartition(".")[2]): key for key, group in setting_keys()}
    yield "## Options"
    options = (
        f"| `{option.opts[0] if option.opts[0] != key else key.upper()}` | `{key}` | `{variable_of(key)}` |"
        for key, option in run.options_by_key().items()
    )
    yield "\n".join(["| option of `up` and `run` | key | variable |", "| --- | --- | --- |", *options])
    for group, place in setting_groups().items():
        yield _described(names[group], members=False, merge_init_into_class=False)
        if "." in place:
            yield f"In `{place}`."
        defaults, comments = group(), _field_comments(group)
        rows = ["| setting, key and variable | default | meaning |", "| --- | --- | --- |"]
        for field in dataclasses.fields(group):
            value = getattr(defaults, field.name)
            shown = names[type(value)].link if type(value) in names else _default(field.name, value)
            key = keys.get((group, field.name))
            outside = f"<br><small>`{key}`<br>`{variable_of(key)}`</small>" if key else ""
            rows.append(f"| `{field.name}`{outside} | {shown} | {comments[field.name]} |")
        yield "\n".join(rows)


def _default(name: str, value: Any) -> str:
    if "bytes" in name and isinstance(value, int):
        for unit, size in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
            if value and value % size == 0:
                return f"{value // size}&nbsp;{unit}"
    return f"{value:g}" if isinstance(value, float) else repr(value)


def _field_comments(cls: type) -> dict[str, str]:
    """The description of each field: its docstring, or else the comments beside and above it.

    A comment above a field that begins in lower case continues the one of the field before.
    """
    source = textwrap.dedent(inspect.getsource(cls))
    lines, body = source.splitlines(), ast.parse(source).body[0].body
    found: dict[str, list[str]] = {}
    words: list[str] = []
    end = body[0].lineno - 1
    for node in body:
        above = _comments(lines[end : node.lineno - 1])
        if above and above[0][0].islower():
            words += above
            above = []
        if isinstance(node, ast.AnnAssign):
            words = found[ast.unparse(node.target)] = above + _comments(lines[node.lineno - 1 : node.end_lineno])
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            words[:] = str(node.value.value).split()
        end = node.end_lineno
    return {name: html.escape(" ".join(each), quote=False).replace("|", "\\|") for name, each in found.items()}


def _comments(lines: list[str]) -> list[str]:
    return [line.split("  # ", 1)[1] for line in lines if "  # " in line]


# -- metrics -----------------------------------------------------------------------------------------------------------


def _metrics() -> Iterator[str]:
    """What a node declares when it starts, with the queue of a gateway."""
    with World() as world:
        (started,) = world.spawn(1)
        metrics = OpenRequests.of(started.node).context.metrics
    rows = (
        f"| `{PREFIX}{name}` | {each.kind} | {', '.join(f'`{label}`' for label in each.labels)} | {each.description} |"
        for name, each in sorted(metrics.declared.items())
    )
    yield "## Metrics"
    yield "\n".join(["| name | type | labels | meaning |", "| --- | --- | --- | --- |", *rows])
    yield "## Queues"
    yield (
        f"A queue of items is in `{PREFIX}queue_length`, and one of bytes in `{PREFIX}queue_bytes`. "
        "Where a node has one for each peer or reader, it reports the fullest."
    )
    rows = (f"| `{name}` | {each.unit} | {each.description} |" for name, each in sorted(metrics.queues.items()))
    yield "\n".join(["| `queue` | unit | content |", "| --- | --- | --- |", *rows])


# -- errors ------------------------------------------------------------------------------------------------------------


def _errors() -> Iterator[str]:
    """An error with several of our errors as bases stands below the first one."""
    errors = {each.value: each for each in names_on("errors")}
    parents = {error: next((base for base in error.__mro__[1:] if base in errors), None) for error in errors}

    def branch(parent: type | None, indent: str) -> Iterator[tuple[str, type]]:
        children = [each for each in errors if parents[each] is parent]
        children.sort(key=lambda each: (each is not gossamer.MeshError, each.__name__))
        for child in children:
            line, below = ("", "") if parent is None else ("└─ ", "   ") if child is children[-1] else ("├─ ", "│  ")
            yield indent + line, child
            yield from branch(child, indent + below)

    def name(error: type) -> str:
        each = errors[error]
        return each.name if each.module == "gossamer" else each.path

    def other_names(error: type) -> str:
        names = {each.name for each in public_names() if each.value is error} - {errors[error].name}
        return "".join(f" = {each}" for each in sorted(names))

    def other_bases(error: type) -> str:
        inherited = (parents[error] or Exception).__mro__
        bases = [each for each in error.__mro__[1:] if each not in inherited]
        known = [each for each in bases if each in errors or each.__module__ == "builtins"]
        nearest = [each.__name__ for each in known if not any(each in other.__mro__[1:] for other in known)]
        return f"  ({', '.join(nearest)})" if nearest else ""

    tree = list(branch(None, ""))
    yield "## The tree"
    yield "Further base classes are in brackets, and `=` marks a second name. A name without a module is in `gossamer`."
    lines = (
        f'{lead}<a href="#{errors[each].path}">{name(each)}</a>{other_names(each)}{other_bases(each)}'
        for lead, each in tree
    )
    yield "<pre><code>" + "\n".join(lines) + "</code></pre>"
    yield "## Each error"
    for _, error in tree:
        options = {"merge_init_into_class": False, "inherited_members": False}
        yield _described(errors[error], heading_level=3, heading=name(error), **options)
