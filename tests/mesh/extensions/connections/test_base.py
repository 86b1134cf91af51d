"""What all adapters share: URLs, passwords, drivers and the supervisor."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import traceback
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from urllib.parse import quote

import pytest

from gossamer import AdapterDown, AdapterError, AdapterUp, Closed, InvalidUrl, MissingExtra, Url
from gossamer.mesh.base.urls.url import without_passwords
from gossamer.mesh.extensions.connections.drivers import Drivers
from gossamer.mesh.extensions.connections.supervisor import CLOSE_S, OPEN_S, PAUSE_MAX_S, PAUSE_MIN_S, Supervisor
from gossamer.sim import World


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("postgres://ann:hush@DB/mesh", "postgresql://ann@db/mesh"),
        ("rediss://:hush@a:1/0?stream=s%20t", "rediss://a:1/0?stream=s%20t"),
        ("redis://a?password=hush&cacert=/ca", "rediss://a"),
        ("amqp://ann:hu@sh#@a/%2F?queue=q", "amqp://ann@a//?queue=q"),
        ("kafka://a,[::1]:2,a/t?sasl.secret=hush", "kafka://a,[::1]:2/t?sasl.secret=***"),
        ("sqlite:////tmp/a@b.db", "sqlite:////tmp/a%40b.db"),
    ],
)
def test_a_url_is_shown_without_its_password(text: str, shown: str) -> None:
    assert str(Url.parse(text)) == shown and repr(Url.parse(text)) == f"<Url {shown}>"


@pytest.mark.parametrize(
    "text",
    [
        "hush", "x://ann:hu/hush@a", "x://ann:12/hush@a", "x://ann:12/hush=@a", "x://ann:12?hush@a", "x://ann:hush",
        "x://a?hush", "x://a:0", "x://a,,b", "x://a?key=hush", "x://a?cert=", "x://a/hush\nb", "x://a?tls=hush",
        "x://a?b=hush&b=hush",
    ],
)  # fmt: skip
def test_an_invalid_url_is_refused_and_not_quoted(text: str) -> None:
    with pytest.raises(InvalidUrl) as raised:
        Url.parse(text)
    assert "hush" not in str(raised.value) and raised.value.remedy


@pytest.mark.parametrize("is_option", [False, True])
@pytest.mark.parametrize("password", ["hush", "/?&=@:,#hush", "%41 \\'hush", "\nhush", "ühush"])
def test_a_password_moves_from_a_command_line_to_the_environment(password: str, is_option: bool) -> None:
    typed = quote(password, safe="")
    text = f"x://ann@a,b/c?d=e&password={typed}" if is_option else f"x://ann:{typed}@a,b/c?d=e"
    environment = {"GOSSAMER_URL_PASSWORD_1": "taken"}
    moved = without_passwords(f"--join=h:1,{text},y://z", environment)
    assert moved == "--join=h:1,x://ann@a,b/c?d=e&password_env=GOSSAMER_URL_PASSWORD_2,y://z"
    assert environment["GOSSAMER_URL_PASSWORD_2"] == Url.parse(text).password() == password
    assert "hush" not in Url.parse(text).hide(f"{password} {password!r} {typed} {password.encode()!r}")


def test_where_a_password_comes_from(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (file := tmp_path / "password").write_text("file\n")
    assert Url.parse("x://a").password() is None
    monkeypatch.setenv("GOSSAMER_X_PASSWORD", "scheme")
    monkeypatch.setenv("NAMED", "named")
    urls = f"x://:url@a?password_file={file}", "x://:url@a", "x://a?password_env=NAMED", "x://a"
    assert [Url.parse(each).password() for each in urls] == ["file", "url", "named", "scheme"]
    file.write_bytes(b"\xffhush")
    for option in (f"password_file={file}", f"password_file={file}-none", "password_env=UNSET"):
        with pytest.raises(AdapterError) as raised:
            Url.parse(f"x://a?{option}").password()
        assert "hush" not in str(raised.value)


def test_a_missing_extra_and_an_unknown_scheme_name_the_remedy() -> None:
    drivers = Drivers[object]("broker", {"x": "no_such_module:X[ex]"})
    with pytest.raises(MissingExtra, match=r"install '\.\[ex\]'"):
        drivers.parse("x://a")
    with pytest.raises(InvalidUrl, match=r"y://.*x://"):
        drivers.parse("y://a")


@pytest.mark.slow
def test_a_node_without_adapters_loads_no_driver() -> None:
    program = """
import sys, gossamer
print(*sys.modules)
with gossamer.Node(listen="127.0.0.1:0", discovery=False):
    print(*sys.modules)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    imported, running = (line.split() for line in done.stdout.splitlines())
    libraries = {"aio_pika", "asyncpg", "confluent_kafka", "dns", "kazoo", "pymongo", "redis"}
    assert not [
        each for each in imported if each.startswith(("gossamer.mesh.extensions", "gossamer.mesh.integrations"))
    ]
    assert not [
        each for each in running if each in libraries or each.startswith("gossamer.mesh.integrations.registries.")
    ]


class Server:
    """A driver whose opening fails or hangs as ``fault`` says."""

    def __init__(self, fault: str = "") -> None:
        self.fault, self.attempts, self.connections, self.events = fault, list[float](), 0, list[object]()
        self.supervisor = Supervisor("broker", Url.parse("x://ann:hush@a"), self.connect, emit=self.events.append)

    @asynccontextmanager
    async def connect(self, url: Url) -> AsyncIterator[int]:
        self.attempts.append(now())
        await asyncio.sleep(3600 if self.fault == "hangs" else 0)
        if self.fault == "fails":
            raise OSError(f"\x1b[2J wrong password\n{url.password()}")
        self.connections += 1
        try:
            yield len(self.attempts)
        finally:
            self.connections -= 1
            await asyncio.sleep(3600 if self.fault == "never closes" else 0)

    async def use(self, error: Exception | None = None, takes_s: float = 0) -> int:
        async with self.supervisor.use(5.0) as number:
            await asyncio.sleep(takes_s)
            if error is not None:
                raise error
            return number


def now() -> float:
    return asyncio.get_running_loop().time()


def simulated(test):
    def run() -> None:
        with World(seed=1) as world:
            world.run(test(), within=600.0)

    return run


@simulated
async def test_pauses_double_up_to_a_limit_and_an_outage_is_reported_once() -> None:
    server = Server("fails")
    for _ in range(9):
        with pytest.raises(AdapterError) as raised:
            await server.use()
    assert raised.value.reason == "OSError: [2J wrong password ***"
    assert "hush" not in "".join(traceback.format_exception(raised.value))
    pauses = [later - earlier for earlier, later in pairwise(server.attempts)]
    for failures, pause in zip(range(8), pauses, strict=True):
        ceiling = min(PAUSE_MIN_S * 2**failures, PAUSE_MAX_S)
        assert 0.75 * ceiling <= pause <= ceiling + 0.01
    server.fault = ""
    assert await server.use() == await server.use() == 10
    assert [type(each) for each in server.events] == [AdapterDown, AdapterUp]


@simulated
async def test_users_share_one_attempt_and_one_failure() -> None:
    server, began = Server("hangs"), now()
    errors = await asyncio.gather(*(server.use() for _ in range(5)), return_exceptions=True)
    assert {each.reason for each in errors} == {"no answer within 10 s"} and now() - began == pytest.approx(OPEN_S)
    server.fault = ""
    late = asyncio.ensure_future(server.use(OSError("of the old connection"), takes_s=3))
    with pytest.raises(AdapterError, match="OSError: reset"):
        await server.use(ExceptionGroup("of a task group", [OSError("reset")]), takes_s=1)
    assert await server.use() == 3
    with pytest.raises(AdapterError):
        await late
    assert (await server.use(), server.supervisor.state, server.connections) == (3, "up", 1)


@simulated
async def test_a_use_and_a_close_that_hang_are_abandoned() -> None:
    server, began = Server("never closes"), now()
    with pytest.raises(AdapterError, match="within 5 s"):
        await server.use(takes_s=3600)
    assert now() - began == pytest.approx(5 + CLOSE_S)


@simulated
async def test_a_connection_that_opens_during_the_close_is_closed_too() -> None:
    server = Server()
    opening = asyncio.ensure_future(server.use())
    while not server.attempts:  # noqa: ASYNC110 - the next turn of the loop
        await asyncio.sleep(0)
    await server.supervisor.aclose()
    await asyncio.gather(opening, return_exceptions=True)
    with pytest.raises(Closed):
        await server.use()
    assert (len(server.attempts), server.connections) == (1, 0)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", ["{}\r\n", "{}\n  \n", "\n{}"])
def test_blank_lines_are_no_part_of_a_password(form: str, encoding: str, tmp_path: Path) -> None:
    (file := tmp_path / "password").write_bytes(form.format("hü sh ").encode(encoding))
    assert Url.parse(f"x://a?password_file={file}").password() == "hü sh "
