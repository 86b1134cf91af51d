"""A new host joins by one command with a code, on real hosts with their own folders and default directories."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.lan.lan import NEVER_S, ROOT, SECRET, Host, eventually, lan_of

pytestmark = [pytest.mark.lan, pytest.mark.slow]

# The default rules of ufw, and the ports that the manual names.
UFW = """table inet ufw { chain input { type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; meta l4proto { icmp, ipv6-icmp } accept
    ip daddr 224.0.0.251 udp dport 5353 accept; ip6 daddr ff02::fb udp dport 5353 accept
    tcp dport 17470 accept; udp dport 17471 accept; }; }"""
WITHOUT = "table inet without {{ chain input {{ type filter hook input priority -1; udp dport {port} drop; }}; }}"

# The command on a host of that name. It records what it sends inside TLS, and has slept once the file `slept` exists.
GOSSAMER = """
import os, socket, sys
socket.gethostname = lambda: os.path.basename(os.getcwd())
from gossamer.transport import system
from gossamer.transport.network.conduit import WebSocketConduit
uptime_s, send = system.uptime_s, WebSocketConduit.send
system.uptime_s = lambda: uptime_s() + 600 * os.path.exists("slept")
def recording_send(conduit, message):
    with open("sent", "ab") as file:
        file.write(message)
    send(conduit, message)
WebSocketConduit.send = recording_send
from gossamer.mesh.cli.__main__ import main
main()
"""
SNIFFER = """
import socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
wire.bind(("eth0", 0))
print("listening", flush=True)
with open("wire", "wb", buffering=0) as file:
    while True:
        file.write(wire.recv(65536))
"""


class User:
    """Types commands on one host."""

    def __init__(self, host: Host, folder: Path, cleanup: ExitStack) -> None:
        self.host, self.folder, self._cleanup = host, folder, cleanup
        folder.mkdir()

    def spawn(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            ["ip", "netns", "exec", self.host.space, sys.executable, "-c", program, *arguments],
            cwd=self.folder, env={**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(self.folder / "state")},
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        )  # fmt: skip
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        return process

    def run(self, *arguments: str) -> tuple[int, str]:
        process = self.spawn(GOSSAMER, *arguments)
        printed = "".join(process.communicate(timeout=NEVER_S))
        return process.returncode, printed

    def up(self, *arguments: str) -> tuple[subprocess.Popen[str], dict[str, Any]]:
        process = self.spawn(GOSSAMER, "up", "--json", *arguments)
        return process, json.loads(first_line(process))

    def pair(self) -> tuple[subprocess.Popen[str], str]:
        process = self.spawn(GOSSAMER, "pair")
        return process, first_line(process).split()[-1]

    def refused(self, *arguments: str) -> str:
        code, printed = self.run("up", *arguments)
        assert code == 1, printed
        assert not (self.folder / "state").exists()
        return printed


def first_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None and process.stderr is not None
    line = process.stdout.readline()
    assert line, process.stderr.read()
    return line


def firewall(host: Host, rules: str) -> None:
    subprocess.run(["ip", "netns", "exec", host.space, "nft", "-f", "-"], input=rules, text=True, check=True)


@pytest.fixture
def users(tmp_path: Path) -> Iterator[list[User]]:
    """Three hosts behind firewalls. The first runs a member of the mesh "shop"."""
    if shutil.which("nft") is None:
        pytest.skip("there is no nft command (nftables)")
    with lan_of(3, tmp_path) as lan, ExitStack() as cleanup:
        for host in lan.hosts:
            firewall(host, UFW)
        names = ("desktop", "laptop", "late")
        users = [User(host, tmp_path / name, cleanup) for host, name in zip(lan.hosts, names, strict=True)]
        users[0].up("--mesh", "shop", "--secret-file", str(lan.secret_file))
        yield users


def test_a_host_joins_with_the_code_and_after_a_reboot_without_it(users: list[User]) -> None:
    desktop, laptop, late = users
    assert first_line(desktop.spawn(SNIFFER)) == "listening\n"
    pairing, code = desktop.pair()
    wrong = f"{(int(code) + 1) % 10**8:08}"
    printed = late.refused("--pair", wrong)
    assert "is wrong" in printed and "tries left: 2" in printed

    findings = json.loads(desktop.run("doctor", "--json")[1])["findings"]
    assert not [finding for finding in findings if "other names" in finding["what"]]

    node, paired = laptop.up("--pair", code)
    assert (paired["name"], paired["mesh"]) == ("laptop", "shop")
    assert pairing.wait(NEVER_S) == 0
    address = pairing.communicate()[0].partition(f"paired with laptop ({paired['id'][:8]}) at ")[2].strip()
    assert address == laptop.host.address or address.startswith("[fe80::")  # either family may answer first
    assert desktop.run("put", "greeting", "hello")[0] == 0
    eventually(lambda: laptop.run("get", "greeting") == (0, "hello\n"), within_s=10)
    assert "already used" in late.refused("--pair", code)

    node.kill()
    node.wait()
    assert desktop.run("put", "greeting", "again")[0] == 0
    assert laptop.up()[1]["id"] == paired["id"]
    eventually(lambda: laptop.run("get", "greeting") == (0, "again\n"), within_s=10)

    wire, *sent = (path.read_bytes() for path in (desktop.folder / "wire", *(user.folder / "sent" for user in users)))
    assert b"_gossamer" in wire and b"shop" in sent[0] and b"laptop" in sent[1]  # they have recorded the exchange
    for recording in (wire, *sent):
        assert not [hidden for hidden in (SECRET, code, wrong) if hidden.encode() in recording]


def test_a_code_expires_also_while_its_machine_sleeps(users: list[User]) -> None:
    desktop, laptop, _ = users
    pairing, code = desktop.pair()
    (desktop.folder / "slept").touch()
    assert pairing.wait(NEVER_S) == 1
    assert "has expired" in pairing.communicate()[1]
    assert "has expired" in laptop.refused("--pair", code)


@pytest.mark.parametrize("port", [5353, 17471])
def test_either_way_of_discovery_finds_the_member(users: list[User], port: int) -> None:
    desktop, laptop, _ = users
    for user in (desktop, laptop):
        firewall(user.host, WITHOUT.format(port=port))
    _, code = desktop.pair()
    assert laptop.up("--pair", code)[1]["mesh"] == "shop"


def test_a_host_joins_by_address_without_multicast(users: list[User]) -> None:
    desktop, laptop, late = users
    for port in (5353, 17471):
        firewall(laptop.host, WITHOUT.format(port=port))
    _, code = desktop.pair()
    assert laptop.up("--pair", code, "--join", desktop.host.address)[1]["mesh"] == "shop"
    assert "already used" in late.refused("--pair", code, "--join", desktop.host.address)


def test_a_machines_node_warns_if_another_program_has_its_port(users: list[User]) -> None:
    desktop, laptop, _ = users
    other = (
        "import socket, time; s = socket.create_server(('', 17470)); print('listening', flush=True); time.sleep(600)"
    )
    assert first_line(laptop.spawn(other)) == "listening\n"
    node, _ = laptop.up("--pair", desktop.pair()[1])
    node.terminate()
    assert "listens on 17471" in node.communicate()[1]
