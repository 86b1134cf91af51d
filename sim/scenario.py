"""Scenarios: tests of several nodes that run with many seeds, by pytest or ``gossamer sim``."""

from __future__ import annotations

import difflib
import functools
import importlib
import importlib.util
import inspect
import pkgutil
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import Any, overload

from sim.base.assertions import AssertionLoader, describe_failure
from sim.base.errors import SimError
from sim.base.place import where
from sim.base.plan import Broke, Plan
from sim.extensions import modules_named
from sim.outcome import Outcome
from sim.world import World

Story = Callable[..., object]

SCRIPT_MARK = "::app,"  # in the name of a script that `gossamer sim app` runs
SEED = "gossamer_seed"  # the argument of a test that pytest gives each of its seeds: a name that nobody else has


class UnknownScenario(SimError):
    """There is no scenario of that name."""


class Scenario:
    """``story`` told about ``nodes`` spawned nodes. Called with a seed it runs and raises, as pytest wants it.

    ``lent`` is the world of the next run, when a fixture of the test has it already.
    """

    lent: World[Any] | None = None

    def __init__(
        self,
        story: Story,
        nodes: int,
        seeds: Iterable[int],
        program: Callable[..., Any] | None,
        options: dict[str, Any],
        disks: bool = False,
    ) -> None:
        functools.update_wrapper(self, story)
        self.takes, self.others = _arguments(story)
        self.story, self.nodes, self.seeds = story, nodes, tuple(seeds)
        self.name = story.__name__.removeprefix("test_").replace("_", "-")
        self.module = story.__module__
        self.file = inspect.getsourcefile(story) or ""
        self.program, self.options = program, options
        self.disks = disks

    @property
    def needs_pytest(self) -> bool:
        """Whether only pytest can run it: it is in a class, or takes more than the world."""
        return bool(self.others) or _is_in_class(self.story)

    @property
    def moral(self) -> str:
        """The first paragraph of its docstring, as one line."""
        return " ".join((self.story.__doc__ or "").strip().split("\n\n")[0].split())

    def replay(self, seed: int) -> str:
        """The command that runs this seed again."""
        return f"gossamer sim run {self.spelled} --seed {seed}"

    @property
    def spelled(self) -> str:
        """How ``find`` finds it from this directory."""
        if self.module.startswith(("sim.scenarios.", "sim.extensions.")):
            return self.name
        file = Path(self.file)
        shown = file.relative_to(Path.cwd()) if file.is_relative_to(Path.cwd()) else file
        return f"{shown}::{self.name}"

    def tell(
        self,
        seed: int,
        *,
        keep_trace: bool = False,
        plan: Plan | None = None,
        recorder: Any = None,
        beside: Mapping[str, Any] = MappingProxyType({}),
    ) -> Outcome:
        """Run it for one seed; an error is an outcome. ``plan`` tells only a part of it (its own seed is ignored).

        ``beside`` are the story's other arguments by name: its ``self``, and the fixtures of its test.
        """
        __tracebackhide__ = _leads_on
        plan = replace(plan or Plan(), scenario=self.spelled, seed=seed)
        world, self.lent = self.lent or self.world(seed, plan, keep_trace=keep_trace), None
        if recorder is not None:
            recorder.attach(world)
        error: BaseException | None = None
        try:
            with world:
                self.populate(world)
                told = self.call(world, beside)
                if inspect.iscoroutine(told):
                    world.run(told)
        except KeyboardInterrupt:
            raise
        except BaseException as wrong:  # noqa: BLE001 - whatever a story raises is its outcome
            if not self.needs_pytest:
                wrong.add_note(f"replay: {self.replay(seed)}")
            error = wrong
        broke = None
        if error is not None:
            broke = Broke(where(error), describe_failure(error), world.now, world.trace_hash, world.seed.unseed())
        return Outcome(
            self.name, seed, error, world.trace_hash, world.now, world.stats, list(world.trace.lines()), world, broke
        )

    def world(self, seed: int, plan: Plan | None = None, *, keep_trace: bool = False) -> World[Any]:
        """A world for it, in which nobody is yet."""
        return World(seed, program=self.program, keep_trace=keep_trace, plan=plan, disks=self.disks)

    def populate(self, world: World[Any]) -> None:
        """Spawn its nodes, unless they are there."""
        if self.nodes and not world.nodes:
            world.spawn(self.nodes, names=world.plan.nodes, **self.options)

    def call(self, world: object, beside: Mapping[str, Any]) -> object:
        """The story with these arguments: by position as far as they reach, since ``mock.patch`` appends its own."""
        __tracebackhide__ = _leads_on
        is_rest = inspect.signature(self.story).parameters[self.takes].kind is inspect.Parameter.VAR_POSITIONAL
        given = {**beside, self.takes: (world,) if is_rest else world}
        bound = inspect.BoundArguments(inspect.signature(self.story), given)
        return self.story(*bound.args, **bound.kwargs)

    def __call__(self, seed: int, /, **beside: Any) -> None:
        __tracebackhide__ = _leads_on
        error = self.tell(seed, beside=beside).error
        if error is not None:
            raise error


@overload
def scenario(story: Story, /) -> Any: ...


@overload
def scenario(
    *,
    nodes: int = 0,
    seeds: Iterable[int] = range(3),
    program: Callable[..., Any] | None = None,
    disks: bool = False,
    **options: Any,
) -> Callable[[Story], Any]: ...


def scenario(
    story: Story | None = None, /, *, nodes: int = 0, seeds: Iterable[int] = range(3),
    program: Callable[..., Any] | None = None, disks: bool = False, **options: Any,
) -> Any:  # fmt: skip
    """Decorator: turn a function of a ``World`` into a scenario. Under pytest it is a test for each of ``seeds``.

    The world starts with ``nodes`` nodes; with ``nodes=0`` the function spawns its own. ``options`` are keyword
    arguments for the nodes. ``program`` replaces ``Node``. ``disks`` gives each host its own files, as in ``World``.
    """

    def wrap(story: Story) -> Any:
        if isinstance(story, staticmethod | classmethod):
            return type(story)(wrap(story.__func__))
        if inspect.isclass(story) or inspect.isgeneratorfunction(story) or inspect.isasyncgenfunction(story):
            raise TypeError(
                f"{story.__name__} has to be a function that returns: `def` or `async def`, without `yield`"
            )
        made = Scenario(story, nodes, seeds, program, options, disks)
        is_test = "pytest" in sys.modules and story.__name__.startswith("test")
        return _test_of(made) if is_test else made

    return wrap if story is None else wrap(story)


def _is_in_class(story: Story) -> bool:
    return story.__qualname__.rpartition(".")[0].rpartition(".")[2] not in ("", "<locals>")


def _arguments(story: Story) -> tuple[str, list[str]]:
    """The name of a story's world, and the names of what else its caller has to give."""
    arguments = [*inspect.signature(story).parameters.values()]
    if _is_in_class(story) and arguments and arguments[0].name != "world":  # else it is a static method
        del arguments[0]
    if not arguments:
        raise TypeError(f"{story.__name__} takes no world: write `def {story.__name__}(world)`")
    names = [each.name for each in arguments]
    world = "world" if "world" in names else names[0]
    others = [each.name for each in arguments if each.default is each.empty and not str(each).startswith("*")]
    is_patched = hasattr(story, "patchings")  # by ``mock.patch``, which gives its mocks itself
    return world, [] if is_patched else [each for each in others if each != world]


def _leads_on(caught: Any) -> bool:
    """Whether pytest may leave our lines out of a traceback: only when it shows others."""
    return Path(caught.traceback[-1].path) != Path(__file__)


def _test_of(made: Scenario) -> Any:
    """The function that pytest collects: it takes a seed instead of the world, and all else that the story takes."""
    import pytest

    run: Callable[..., object] = made
    if (drawn := getattr(made.story, "hypothesis", None)) is not None:  # @given below: each example has its own world
        run, drawn.inner_test = lambda seed, /, **beside: made.call(seed, beside), _in_a_world(made, drawn.inner_test)

    @functools.wraps(made.story)
    def test(*positional: Any, **named: Any) -> None:
        __tracebackhide__ = _leads_on
        given = takes.bind_partial(*positional, **named).arguments
        seeds = [given.pop(SEED)] if SEED in given else made.seeds  # a ``unittest.TestCase`` is given none
        if any(isinstance(each, World) for each in seeds):
            raise TypeError(
                f"a decorator above @scenario hides what {made.story.__name__} takes: it needs functools.wraps"
            )
        for seed in seeds:
            run(seed, **given)

    story = inspect.signature(made.story)
    seed = inspect.Parameter(SEED, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    arguments = [seed if each.name == made.takes else each for each in story.parameters.values()]
    if hasattr(made.story, "patchings"):  # pytest leaves out the first of them for the mocks
        arguments.remove(seed)
        arguments.insert(sum(each.kind is seed.kind for each in arguments), seed)
    takes = story.replace(parameters=arguments)
    vars(test).update(scenario=made, __signature__=takes)
    if inspect.iscoroutinefunction(made.story):  # the world runs it, so it is none to pytest-asyncio
        test = pytest.mark.filterwarnings("ignore:.* is marked with '@pytest.mark.asyncio'")(test)
    return pytest.mark.parametrize(SEED, made.seeds)(test)


def _in_a_world(made: Scenario, drawn: Story) -> Story:
    """What Hypothesis runs for each example of a story: it is given a seed for the world."""
    example = Scenario(drawn, made.nodes, made.seeds, made.program, made.options, made.disks)

    @functools.wraps(drawn)
    def tell(*positional: Any, **named: Any) -> None:
        given = inspect.signature(drawn).bind(*positional, **named).arguments
        example(given.pop(made.takes), **given)

    return tell


def _of(module: Any) -> list[Scenario]:
    found = [getattr(each, "scenario", each) for each in vars(module).values()]
    return [each for each in found if isinstance(each, Scenario) and each.module == module.__name__]


def shipped() -> dict[str, Scenario]:
    """The scenarios that come along, by name."""
    folders = [importlib.import_module("sim.scenarios"), *modules_named("scenarios")]
    modules = {
        info.name: f"{folder.__name__}.{info.name}"
        for folder in folders
        for info in pkgutil.iter_modules(folder.__path__)
    }
    found: dict[str, Scenario] = {}
    for _, module in sorted(modules.items()):
        for each in _of(importlib.import_module(module)):
            if (other := found.setdefault(each.name, each)) is not each:
                raise SimError(f"two stories are called {each.name}: one in {other.module}, one in {each.module}")
    return found


def _package(file: Path) -> str:
    """Let ``file`` import what it can under pytest: what is beside it, or beside its outermost package, beside a
    ``conftest.py`` above it, and in this directory. The name of its package, with a dot."""
    root, package = file.resolve().parent, ""
    while (root / "__init__.py").is_file():
        root, package = root.parent, f"{root.name}.{package}"
    sys.path[:0] = {str(root)} - set(sys.path)
    for each in (*root.parents, Path.cwd()):
        if str(each) not in sys.path and ((each / "conftest.py").is_file() or each == Path.cwd()):
            sys.path.append(str(each))
    return package


def find(name: str) -> Scenario:
    """The scenario called ``name``, or ``FILE.py::NAME``, or the only one in ``FILE.py``. Else ``UnknownScenario``."""
    file, _, wanted = name.partition("::")
    if not file.endswith(".py"):
        known = shipped()
        if name not in known:
            near = difflib.get_close_matches(name, known, 3, 0.5)
            meant = f"; did you mean {' or '.join(near)}?" if near else ";"
            raise UnknownScenario(
                f"no scenario is called {name}{meant} `gossamer sim list` shows all, FILE.py::NAME is yours"
            )
        return known[name]
    path = Path(file)
    if not path.is_file():
        raise UnknownScenario(f"there is no file {file}")
    if SCRIPT_MARK in name:
        script: Scenario = importlib.import_module("sim.scenarios.script").scenario_named(name)
        return script
    loader = AssertionLoader(f"{_package(path)}scenario_{path.stem}", str(path.absolute()))
    spec = importlib.util.spec_from_file_location(loader.name, path, loader=loader)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    try:
        spec.loader.exec_module(module)
    except (Exception, SystemExit) as wrong:
        del sys.modules[spec.name]
        at = next(
            (
                each.lineno
                for each in reversed(traceback.extract_tb(wrong.__traceback__))
                if Path(each.filename).name == path.name
            ),
            None,
        )
        line = "" if at is None else f", line {at}"
        raise UnknownScenario(f"{file} cannot be loaded{line}: {type(wrong).__name__}: {wrong}") from wrong
    found = {each.name: each for each in _of(module)}
    if wanted:
        wanted = wanted.removeprefix("test_").replace("_", "-")
    elif len(found) == 1:
        (wanted,) = found
    has = ", ".join(sorted(found))
    if wanted not in found:
        raise UnknownScenario(
            f"{file} has no scenario {wanted}; it has {has}"
            if wanted and found
            else f"{file} has {has}: say which, as {file}::NAME"
            if found
            else f"{file} has no function with @scenario (only pytest runs those of a class)"
        )
    if found[wanted].others:
        beside = ", ".join(found[wanted].others)
        raise UnknownScenario(f"{wanted} takes {beside} beside its world, which only pytest gives: pytest {file}")
    return found[wanted]
