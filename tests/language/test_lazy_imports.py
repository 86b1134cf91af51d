"""A program gives the same result with lazy imports and deferred annotations as without them.

The oracle is its twin with plain imports. The programs are text, so that Python 3.14 can still read this file.
"""

import os
import subprocess
import sys
from importlib.util import find_spec

import pytest

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="the stages for Windows and for fuzzing lack them")


def output_of(files, folder, mode):
    """Run ``main.py``, in which "LAZY " stands for the keyword or for nothing. The mode "all" makes all lazy."""
    folder = folder / mode
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text.replace("LAZY ", "lazy " if mode == "lazy" else ""))
    environment = {
        **os.environ,
        "XDG_STATE_HOME": str(folder),
        "PYTHON_LAZY_IMPORTS": "all" if mode == "all" else "normal",
    }
    done = subprocess.run([sys.executable, "main.py"], cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def assert_prints(files, folder, expected, modes=("plain", "lazy", "all")):
    for mode in modes:
        assert output_of(files, folder, mode) == expected, mode


FUNCTIONS = """
LAZY import statistics
LAZY import xml.dom.minidom
LAZY import xml.etree.ElementTree
LAZY import email.utils as mail
LAZY from fractions import Fraction
LAZY from decimal import Decimal
LAZY from helpers.numbers import twice
lazy import not_installed
lazy import broken
lazy from only_for_checkers import Table
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, TypedDict
import msgspec, pydantic

if TYPE_CHECKING:
    from collections.abc import Sequence

type Numbers = list[int]
type Nested[T] = T | list[Nested[T]]
MISSING = sentinel("MISSING")
LIMITS = frozendict(size=3)

class Labels(TypedDict, extra_items=int):
    app: str

@dataclass
class Price:
    amount: Decimal
    source: Table | None = None

    def half(self, among: Sequence[int] = ()) -> str:
        return str(Fraction(self.amount) / 2)

class Row(TypedDict, total=False):
    price: Decimal

class Pair(NamedTuple):
    price: Decimal

class Order(pydantic.BaseModel):
    first: Item

class Item(pydantic.BaseModel):
    price: Decimal

class Line(msgspec.Struct):
    price: Decimal

class Point(msgspec.Struct):
    x: Decimal

def middle(values: Sequence[int]) -> int:
    return twice(statistics.median(values))

def submodules(values: Numbers) -> list[str]:
    return [xml.dom.minidom.parseString("<a/>").firstChild.tagName, xml.etree.ElementTree.XML("<b/>").tag]

def renamed(values, table: Table | None = None):
    return mail.parseaddr("Ann <ann@example.com>")[0]

def with_classes(values):
    return [Price(Decimal(3)).half(), str(Point(Decimal(1)).x), Labels(app="shop", size=LIMITS["size"])]

def generic[T: Sequence](values: T) -> int:
    return len(values)

def with_aliases(values: Nested[int], default=MISSING):
    return [default is MISSING, msgspec.convert(values, Numbers), str(Nested.__value__)]

def decoded(values):
    assert Order.model_validate({"first": {"price": "2.20"}}).first.price == Decimal("2.20")
    row, line = (msgspec.convert({"price": "2.20"}, cls) for cls in (Row, Line))
    return [str(price * 2) for price in (row["price"], msgspec.convert(["2.20"], Pair).price, line.price)]

def optional(values):
    try:
        return str(not_installed) if values else broken.run()
    except ImportError:
        return "slow"

ALL = middle, submodules, renamed, with_classes, generic, with_aliases, decoded, optional
"""
HELPERS = {"helpers/numbers.py": "def twice(number): return 2 * number", "broken.py": "raise OSError('no driver')"}
RESULTS = [
    "4",
    "['a', 'b']",
    "Ann",
    "['3/2', '1', {'app': 'shop', 'size': 3}]",
    "3",
    "[True, [1, 2, 9], 'T | list[__main__.Nested[T]]']",
    "['4.40', '4.40', '4.40']",
    "slow",
]

STEPS = """
from gossamer import Agent, Node, TaskContext

agent = Agent("analyst")

@agent.task("analyse")
async def analyse(ctx: TaskContext) -> list[str]:
    results = [await ctx.options(process=True, retries=0).step(each.__name__, each, [1, 2, 9]) for each in ALL]
    assert await ctx.once("once", middle, values=[1]) == 2
    return [*map(str, results)]

if __name__ == "__main__":
    with Node(discovery=False, listen="127.0.0.1:0") as node:
        node.add(agent)
        print(*node.submit("analyse").result(), sep="\\n")
"""


def test_steps_run_in_a_process(tmp_path):
    assert_prints({"main.py": FUNCTIONS + STEPS, **HELPERS}, tmp_path, RESULTS)


DASK = """
from gossamer import Node
from gossamer.dask import MeshCluster, agent

if __name__ == "__main__":
    options = {"discovery": False, "listen": "127.0.0.1:0", "secret": "the-secret-of-these-tests-0123456789"}
    with Node("machine", data="machine", **options) as machine:
        machine.add(agent)
        with MeshCluster(bootstrap=machine.addresses, **options) as cluster, cluster.get_client() as client:
            print(*(client.submit(each, [1, 2, 9]).result() for each in ALL), sep="\\n")
            line, missing = client.submit(lambda: (Line(Decimal(1)), MISSING)).result()
            assert line == Line(Decimal(1)) and missing is MISSING
"""


@pytest.mark.skipif(not find_spec("distributed"), reason="it needs the extra dask")
def test_dask_jobs_run(tmp_path):
    files = {"main.py": FUNCTIONS + DASK, **HELPERS}
    assert_prints(files, tmp_path, RESULTS, ["plain", "lazy"])  # Dask itself cannot be imported in the mode "all"


MODELS = """
LAZY from datetime import date
LAZY from decimal import Decimal
LAZY import uuid
LAZY from gossamer import Message, Request
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, TypedDict
import msgspec, pydantic
from gossamer import Agent, Node, TaskContext

if TYPE_CHECKING:
    from collections.abc import Sized

@dataclass
class Order:
    lines: list[Line]
    day: date
    customer: Customer | None = None

    def __post_init__(self) -> Sized: ...

class Line(msgspec.Struct):
    price: Decimal
    size: Size

class Size(NamedTuple):
    width: Decimal

class Customer(pydantic.BaseModel):
    id: uuid.UUID

agent = Agent("shop")

@agent.capability("day")
def day(order: Order, since: date | None = None) -> date:
    return order.day

@agent.task("total")
async def total(ctx: TaskContext, order: Order, tax: int = 0) -> Decimal:
    def first() -> Decimal:
        return order.lines[0].price

    return await ctx.step("first", first)

def width(request: Request[Order]) -> Sized:
    return repr(request.body.lines[0].size)

def untyped(request: Sized):
    return request.body

with Node("desk", discovery=False, listen="127.0.0.1:0") as node:
    orders = node.table("orders", Order)
    node.add(agent)
    node.on("width")(width)
    node.on("untyped")(untyped)
    order = Order([Line(Decimal(2), Size(Decimal(1)))], date(2027, 1, 2), Customer(id=uuid.UUID(int=1)))
    orders["one"] = order
    print(orders["one"] == order)
    print(repr(node.call("day", {"order": order}, returns=date)))
    print(repr(node.submit("total", {"order": order}, returns=Decimal).result()))
    print(node.request("desk", "width", order), node.request("desk", "untyped", 1))
"""


def test_models_capabilities_and_handlers_have_their_types(tmp_path):
    expected = ["True", "datetime.date(2027, 1, 2)", "Decimal('2')", "Size(width=Decimal('1')) 1"]
    assert_prints({"main.py": MODELS}, tmp_path, expected)


def test_run_finds_a_lazily_imported_agent_and_leaves_other_modules_lazy(tmp_path):
    (tmp_path / "heavy.py").write_text("raise SystemExit('it was imported')")
    (tmp_path / "echo.py").write_text("from gossamer import Agent\nagent = Agent('echo')")
    (tmp_path / "app.py").write_text("lazy import heavy\nlazy from echo import agent\nlazy from absent import speed")
    program = "from pathlib import Path; from gossamer.mesh.extensions.agents.cli.program import agents_in\n"
    program += "print(*(agent.name for agent in agents_in(Path('app.py'))))"
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True)
    assert done.stdout == "echo\n"
    assert "cannot import speed" in done.stderr


APP = {
    "shop/__init__.py": "",
    "shop/memory.py": "orders = []\nstate = frozendict(orders=[])",
    "shop/by_module.py": "LAZY import shop.memory\ndef orders(): return shop.memory.orders",
    "shop/by_name.py": "LAZY from shop.memory import orders as kept\ndef orders(): return kept",
    "shop/frozen.py": "LAZY from shop.memory import state\ndef orders(): return state['orders']",
    "cache.py": "orders = []",
    "shop/of_another_package.py": "LAZY from cache import orders as kept\ndef orders(): return kept",
}
SERVE = """
import time
def serve(counts):
    counts.append(len(orders()))
    orders().append("tea")
    time.sleep(1000)
"""
CRASH = """
from functools import partial
from typing import TYPE_CHECKING
from gossamer.sim import NotSimulated, World, scenario
LAZY import shop.{module}
{also}
if TYPE_CHECKING:
    from checkers import AnyWorld

@scenario
def crash(world: AnyWorld) -> None:
    def has_started(world: AnyWorld) -> bool:
        return bool(counts)

    counts = []
    host = world.host("shop", {program})
    world.run_until(has_started)
    host.crash()
    host.restart()
    world.run_for(1)
    print(counts)

try:
    crash(1)
except NotSimulated:
    print("refused")
"""


@pytest.mark.parametrize(
    ("program", "expected"),
    [("partial(shop.{0}.serve, counts)", "[0, 0]"), ("lambda: shop.{0}.serve(counts)", "refused")],
    ids=["of the app", "of the test"],
)
@pytest.mark.parametrize(
    ("module", "also"),
    [("by_module", ""), ("by_name", "import shop.memory"), ("frozen", ""), ("of_another_package", "import cache")],
)
def test_no_global_survives_a_simulated_crash(module, also, program, expected, tmp_path):
    files = {**APP, "main.py": CRASH.format(module=module, program=program.format(module), also=also)}
    files[f"shop/{module}.py"] += SERVE
    assert_prints(files, tmp_path, [expected], ["plain", "lazy"])


CLOCKS = """
LAZY from time import monotonic, sleep, time
LAZY from datetime import datetime
LAZY from random import random
LAZY from uuid import uuid4
LAZY from socket import gethostname
LAZY from threading import Lock
LAZY from os import urandom
from gossamer.sim import World

def look(seen):
    began = monotonic()
    sleep(3600)
    seen.append((round(monotonic() - began), time(), datetime.now(), random(), uuid4(), gethostname(), urandom(4)))
    seen.append(type(Lock()))

def run(program):
    seen = []
    with World(seed=1) as world:
        world.host("shop", lambda: program(seen))
        world.run_for(4000)
    return seen

run(lambda seen: None)
{before}
first = run(look)
print(first[0][0], first[0][5], first == run(look))
print(time() > 1.7e9, gethostname() != "shop", urandom(4) != urandom(4))
"""


@pytest.mark.parametrize("before", ["", "monotonic, sleep, time, datetime, random, uuid4, gethostname, urandom, Lock"])
def test_functions_are_simulated_in_a_world_and_real_outside_wherever_they_are_first_used(before, tmp_path):
    assert_prints({"main.py": CLOCKS.format(before=before)}, tmp_path, ["3600 shop True", "True True True"])


CALLBACK = """
from functools import partial
LAZY import cache, store
from gossamer.sim import World

def on_order(order):
    cache.orders.append(order)

with World(seed=1) as world:
    for name in ("shop", "depot"):
        world.host(name, partial(store.serve, on_order))
    world.run_for(1)
print(cache.orders)
"""
STORE = """
import cache
def serve(on_order):
    on_order(len(cache.orders))
    on_order(len(cache.orders))
"""


def test_a_callback_of_the_test_uses_the_modules_of_the_test(tmp_path):
    assert_prints({"main.py": CALLBACK, "cache.py": "orders = []", "store.py": STORE}, tmp_path, ["[0, 0, 0, 0]"])


WORLD = """
import os, socket, sqlite3, time
from gossamer.sim import World, converged

def app():
    time.sleep(3600)
    open("file", "w").close()
    sqlite3.connect("database").execute("CREATE TABLE t (a)")
    print(socket.gethostname())

with World(seed=1) as world:
    one, other = world.spawn(2)
    one.node.counter("n").increment()
    one.node.text("t").append("x")
    world.run_until(converged)
    world.host("shop", app)
    world.run_for(4000)
    print(other.node.space().value, os.path.exists("file"), os.path.exists("database"))
"""


def test_a_world_has_all_types_and_stand_ins_when_every_import_is_lazy(tmp_path):
    assert_prints({"main.py": WORLD}, tmp_path, ["shop", "{'n': 1, 't': 'x'} False False"], ["plain", "all"])
