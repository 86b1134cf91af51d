"""``gossamer service``, with stand-ins for systemd that run the unit's command."""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gossamer.pytest_plugin import RUN_VARIABLE
from tests.lan.lan import NEVER_S, eventually
from tests.mesh.cli.test_pair import LOCAL, SECRET, admits, machine, pairing
from tests.mesh.cli.test_up import gossamer, process, up
from tests.systemd import Manager, read_unit, systemd

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd")

WORKER = """
from gossamer import Agent
agent = Agent("lab")
@agent.capability("double")
def double(n: int) -> int:
    return 2 * n
"""


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Manager]:
    home = tmp_path / """Zoë's 100%h "${HOME}" \\n"""
    env = machine(home / "state") | {"HOME": str(home)}
    env.pop("XDG_RUNTIME_DIR", None)
    env.pop(RUN_VARIABLE)  # a service does not inherit it, and a command with it would ignore that node
    with systemd(env) as manager:
        monkeypatch.chdir(home)
        Path("mesh.secret").write_text(SECRET)
        Path("worker.py").write_text(WORKER)
        yield manager


def install(manager: Manager, *words: str) -> str:
    done = process(manager.env, "service", "install", *words)
    assert done.returncode == 0, done.stderr + (manager.log.read_text() if manager.log.exists() else "")
    return done.stderr


def failure(manager: Manager, *words: str) -> str:
    done = process(manager.env, "service", "install", *words)
    assert done.returncode == 1 and "Traceback" not in done.stderr, done.stderr
    return done.stderr


def status(manager: Manager) -> Any:
    return json.loads(process(manager.env, "status", "--json").stdout or "null")


@pytest.mark.slow
def test_after_a_reboot_it_is_the_same_member(manager: Manager, tmp_path: Path) -> None:
    desk = machine(tmp_path / "desk")
    with up(desk, "desk", "--mesh", "lab", "--secret-file", "mesh.secret", *LOCAL), pairing(desk) as (_, code):
        with up(manager.env, "pi", *code, *LOCAL, "--no-keeper", "--profile", "quiet") as (foreground, ready):
            install(manager, "--", "run", "worker.py")
            assert foreground.wait(NEVER_S) == 0
        manager.reboot()
        assert [status(manager)[key] for key in ("id", "name", "profile")] == [ready["id"], "pi", "quiet"]
        eventually(lambda: gossamer(desk, "call", "double", "n=21").stdout == "42\n", within_s=NEVER_S)
        members = json.loads(process(manager.env, "members", "--json").stdout)
        assert {row["name"] for row in members if row["state"] == "alive"} == {"desk", "pi"}

        assert "-- run FILE" in install(manager)
        assert "service uninstall" in process(manager.env, "leave").stderr
        assert status(manager) is None
        manager.reboot()
        assert status(manager)["id"] == ready["id"]

        for _ in range(2):
            assert process(manager.env, "service", "uninstall").returncode == 0
            assert status(manager) is None and not manager.unit.exists()
            manager.reboot()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "variables"),
    [
        ("--secret-file mesh.secret --no-keeper --machine rack --grace 3 --join 127.0.0.1:1 --join 127.0.0.1:2", {}),
        ("--open --set state.lease_s=30d --set chaos=true --web 127.0.0.1:0 --web-write --mesh lab", {}),
        ("--config node.toml --set profile= --set chaos=false --archive sqlite:///tasks.db", {}),
        ("", {"GOSSAMER_SECRET_FILE": "mesh.secret", "GOSSAMER_KEEPER": "no", "GOSSAMER_STATE_LEASE_S": "20d"}),
        ("--data here", {"GOSSAMER_CONFIG": "node.toml", "GOSSAMER_NAME": "-ann", "GOSSAMER_GRACE": "4"}),
    ],
)
def test_the_unit_has_the_effective_settings_of_the_last_start(
    manager: Manager, words: str, variables: dict[str, str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    Path("node.toml").write_text('secret_file = "mesh.secret"\nprofile = "quiet"\nchaos = true')
    arguments = (*words.replace("///", f"//{tmp_path}/").split(), *LOCAL)
    wanted = process(manager.env | variables, "up", "--check", "--json", "--no-discovery", *arguments)
    with up(manager.env | variables, *arguments):
        monkeypatch.chdir(tmp_path)
        command, folder, environment = read_unit(process(manager.env, "service", "install", "--print").stdout)
        assert status(manager) and not manager.unit.exists()
    monkeypatch.chdir(folder)
    found = process(environment, "up", "--check", *command[command.index("up") + 1 :])
    assert json.loads(found.stdout) == json.loads(wanted.stdout)


@pytest.mark.slow
def test_a_service_follows_a_change_of_the_secret(manager: Manager) -> None:
    with up(manager.env, "--secret-file", "mesh.secret", *LOCAL):
        install(manager)
    process(manager.env, "leave")
    Path("new.secret").write_text("the secret after the theft")
    with up(manager.env, "--secret-file", "new.secret", "--merge", *LOCAL):
        pass
    manager.reboot()
    assert admits(status(manager), "the secret after the theft")


@pytest.mark.slow
def test_an_invited_node_needs_no_invitation_in_its_unit(manager: Manager) -> None:
    process(manager.env, "admin", "create", "--key", "admin.key", "--mesh", "shop")
    invite = process(manager.env, "invite", "office", "--key", "admin.key", "--role", "admin").stdout.strip()
    with up(manager.env, "--invite", invite, *LOCAL) as (_, ready):
        install(manager)
    assert invite not in manager.unit.read_text()
    assert (status(manager)["id"], status(manager)["role"]) == (ready["id"], "admin")
    checked = process(manager.env, "up", "--check", "--mesh=shop", "--data", ready["data"], "--listen", "*:17470")
    assert checked.returncode == 0, checked.stderr


@pytest.mark.slow
def test_a_failed_install_leaves_the_node_running_or_says_that_it_is_stopped(manager: Manager) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, up(manager.env, *LOCAL) as (foreground, ready):
        assert "missing.py" in failure(manager, "--", "run", "missing.py")
        manager.refuse("enable-linger")
        assert "sudo loginctl enable-linger" in failure(manager)
        manager.refuse("enable")
        assert "runs as before" in failure(manager)
        manager.refuse("daemon-reload")
        assert "systemctl start user@" in failure(manager)
        assert foreground.poll() is None and not manager.unit.exists()

        manager.refuse()
        doomed = ("--", "up", "--web", f"127.0.0.1:{taken.getsockname()[1]}")
        assert "The node is stopped" in failure(manager, *doomed)
        assert not manager.unit.exists()
        install(manager)
        working = manager.unit.read_text()
        assert "runs as before" in failure(manager, *doomed)
        assert (status(manager)["id"], manager.unit.read_text()) == (ready["id"], working)


def test_a_password_reaches_the_unit_only_as_a_variable(manager: Manager) -> None:
    with up(manager.env, *LOCAL):
        words = ("service", "install", "--print", "--", "up", "--join", "etcd://ann:hunter2@127.0.0.1:1")
        command, _, environment = read_unit(process(manager.env, *words).stdout)
        refused = process(manager.env, *words, "--machine", "a\nExecStartPre=/bin/false")
    assert "hunter2" not in str(command) and "hunter2" in environment.values()
    assert (refused.returncode, refused.stdout) == (2, "")


def test_the_network_settings_reach_the_unit_and_print_hides_their_password(manager: Manager) -> None:
    settings = {"https_proxy": "http://ann:hunter%32@127.0.0.1:1", "NO_PROXY": ".lan", "SSL_CERT_FILE": "company.pem"}
    with up(manager.env, *LOCAL):
        printed = gossamer(manager.env | settings, "service", "install", "--print")
        assert gossamer(manager.env | settings, "service", "install").returncode == 0
    _, _, environment = read_unit(manager.unit.read_text())
    assert (environment["https_proxy"], environment["NO_PROXY"]) == (settings["https_proxy"], ".lan")
    assert Path(environment["SSL_CERT_FILE"]).is_absolute()
    assert manager.unit.stat().st_mode & 0o077 == 0
    assert "http://***@127.0.0.1:1" in printed.stdout and "hunter" not in printed.stdout + printed.stderr


def test_a_unit_of_the_user_is_left_alone(manager: Manager) -> None:
    manager.unit.parent.mkdir(parents=True)
    manager.unit.write_text("[Service]")
    assert "not written by this command" in process(manager.env, "service", "uninstall").stderr
    assert manager.unit.exists()


@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        ("", 3, "no node has run"),
        ("--data .", 3, "no node has run"),
        ("-- worker.py", 2, "-- run FILE"),
        ("-- run", 2, "FILE"),
        ("-- run crew.toml", 2, "crew"),
        ("-- up --pair 12345678", 2, "pair first"),
        ("-- up --lisen x", 2, "--listen"),
        ("up --lisen x", 2, "--listen"),
        ("run worker.py --folder code", 3, "no node has run"),
        ("--prnit", 2, "--prnit"),
    ],
)
def test_wrong_usage_installs_nothing(manager: Manager, words: str, code: int, error: str) -> None:
    done = process(manager.env, "service", "install", *words.split())
    assert done.returncode == code and error in done.stderr
    assert not manager.unit.exists()
