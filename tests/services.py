"""Real servers for the tests that are marked ``services``: each on loopback, on free ports, in a temporary folder.

    with Redis(password="hush", tls=True) as redis:     # skips the test if the server or its client is missing
        ...                                             # redis.address, redis.cacert, redis.password_file
        redis.kill()                                    # as a crash
        redis.start()                                   # on the same port, with the same data

Programs are looked up on ``PATH``. ``.ci/install-services`` installs them, and ``make test-services`` runs these tests.
``start`` and ``kill`` block, so a test whose nodes must keep running calls them with ``asyncio.to_thread``.
"""

from __future__ import annotations

import base64
import ctypes
import importlib.util
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from http.client import HTTPException
from pathlib import Path
from typing import Any, ClassVar, Self

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from bench.etcd_cluster import ENVIRONMENT as ETCD_ENVIRONMENT
from bench.etcd_cluster import member_command
from tests.mesh.integrations.gateway.certificates import Authority, key_in_pem

HOST = "127.0.0.1"
START_S = 180.0  # RabbitMQ needs 7 s on a quiet machine, and ten times that on a busy one
NOBODY = 65534
KAFKA_VARIABLE = "GOSSAMER_TEST_KAFKA"

# Below the ports of outgoing connections, so that none of those takes the port of a server that is down.
PORTS = range(20_000, 32_000)
_unused_ports = iter(random.SystemRandom().sample(PORTS, len(PORTS)))


def free_port() -> int:
    """A port that is free for TCP and UDP, and that this process has not returned before."""
    for port in _unused_ports:
        with suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind((HOST, port))
            udp.bind((HOST, port))
            return port
    raise RuntimeError(f"no port is free in {PORTS}")


def program(name: str) -> str:
    """The path of a program. Skips the test if it is not installed."""
    postgres = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    folders = [*os.get_exec_path(), "/usr/sbin", *postgres]
    found = shutil.which(name, path=os.pathsep.join(map(str, folders)))
    return found or pytest.skip(f"{name} is not on PATH: .ci/install-services installs it")


def need_client(module: str, extra: str) -> None:
    """Skip the test if a client library is not installed."""
    if importlib.util.find_spec(module) is None:
        pytest.skip(f"{module} is not installed: pip install '.[{extra}]'")


class Server:
    """One server, running inside a ``with`` block.

    ``password``: the server requires it of ``user``; ``password_file`` contains it. ``tls``: ``port`` takes only TLS,
    with a certificate that ``cacert`` has signed. ``mutual``: TLS, and the server requires ``client_cert``, a file with
    a certificate and its key. ``flags``: more arguments of the program, or lines of settings for RabbitMQ,
    Kafka and ZooKeeper.
    """

    client: ClassVar[tuple[str, str] | None] = None  # its module, and the extra that installs it
    ready: ClassVar[str] = ""  # what the log contains when the server has started
    crash: ClassVar[signal.Signals] = signal.SIGKILL
    user: ClassVar[str] = ""
    has_disk = True

    def __init__(
        self, *, password: str = "", tls: bool = False, mutual: bool = False, flags: Sequence[str] = ()
    ) -> None:
        self.password, self.tls, self.mutual, self.flags = password, tls or mutual, mutual, flags
        self.host, self.port = HOST, free_port()
        self.process: subprocess.Popen[bytes] | None = None
        self._environment: dict[str, str] = {}
        self._account: dict[str, Any] = {}  # arguments of Popen

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def __enter__(self) -> Self:
        if self.client:
            need_client(*self.client)
        with ExitStack() as self._stack:
            self.folder = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="server-")))
            self._log = self.folder / "log"
            self.password_file = self._write("password", self.password)
            authority = Authority(self.folder)
            self.cacert, self._cert = authority.path, authority.sign("server")
            self.client_cert = authority.sign("client", uri="urn:client")  # etcd refuses one with a common name
            self._command = [str(each) for each in self.prepare()]
            self._stack.callback(self.kill)
            self.start()
            if self.password:
                self._create_user()
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def start(self) -> None:
        """Start the server with the data that it had, and return when it serves."""
        assert self.process is None, "the server is running"
        self._log.unlink(missing_ok=True)
        self.process = self._spawn(self._command)
        self._wait(lambda: bool(re.search(self.ready, self.log())) and self._answers())

    def kill(self) -> None:
        """End the server as a crash does. Nothing happens if it is not running."""
        if self.process is not None:
            _end(self.process, self.crash)
            self.process = None

    def restart(self) -> None:
        self.kill()
        self.start()

    def log(self) -> str:
        """What the server has printed since its last start."""
        return self._log.read_text(errors="replace")

    def http(self, method: str, path: str, body: Any = None, headers: Mapping[str, str] = {}) -> bytes:
        """The answer of a server that speaks HTTP. ``body`` is sent as JSON. Raises ``OSError`` unless it is 2xx."""
        context = None
        if self.tls:
            context = ssl.create_default_context(cafile=self.cacert)
            context.load_cert_chain(self.client_cert)
        request = urllib.request.Request(
            f"{'https' if self.tls else 'http'}://{self.address}{path}",
            None if body is None else json.dumps(body).encode(),
            dict(headers),
            method=method,
        )
        direct = urllib.request.ProxyHandler({})
        opener = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=context))
        with opener.open(request, timeout=30) as answer:
            return answer.read()

    def prepare(self) -> Sequence[object]:
        """Write the files that the server needs, and return its command."""
        raise NotImplementedError

    def _answers(self) -> bool:
        """Whether the server serves. It may raise ``OSError`` instead of returning False."""
        return self._is_listening()

    def _is_listening(self) -> bool:
        socket.create_connection((self.host, self.port), timeout=30).close()
        return True

    def _create_user(self) -> None:
        """Set the password of a server that takes it from a client, after the first start."""

    def _write(self, name: str, *lines: str) -> Path:
        (path := self.folder / name).write_text("".join(f"{each}\n" for each in lines))
        return path

    def _spawn(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "LC_ALL": "C.UTF-8", **self._environment}
        with self._log.open("ab") as log:
            return subprocess.Popen(
                command,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
                **self._account,
            )

    def _wait(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + START_S
        while self.process and self.process.poll() is None and time.monotonic() < deadline:
            with suppress(OSError, HTTPException):
                if is_done():
                    return
            time.sleep(0.05)
        raise RuntimeError(
            f"{type(self).__name__} has ended, or did not answer within {START_S:g} s:\n{self.log()[-3000:]}"
        )


def _end(process: subprocess.Popen[bytes], how: signal.Signals = signal.SIGKILL) -> None:
    """End a process with its group, and wait until the group has released its ports."""
    deadline = time.monotonic() + 5.0  # an orphan stays in the group for ever where process 1 reaps none
    with suppress(ProcessLookupError):
        os.killpg(process.pid, how)
        process.wait()
        while time.monotonic() < deadline:
            os.killpg(process.pid, 0)
            time.sleep(0.02)


class Redis(Server):
    """It writes each command to disk before it answers."""

    client, ready = ("redis", "redis"), "Ready to accept connections"

    def prepare(self) -> Sequence[object]:
        command = [program("redis-server"), "--bind", HOST, "--port", 0 if self.tls else self.port, "--save", ""]
        command += ["--appendonly", "yes", "--appendfsync", "always", "--requirepass", self.password]
        if self.tls:
            command += ["--tls-port", self.port, "--tls-cert-file", self._cert, "--tls-key-file", self._cert]
            command += ["--tls-ca-cert-file", self.cacert, "--tls-auth-clients", "yes" if self.mutual else "no"]
        return [*command, *self.flags]


class RabbitMQ(Server):
    """Without ``password``, the password of ``guest`` is "guest", which clients send by default."""

    client, ready, user = ("aio_pika", "rabbitmq"), "Server startup complete", "guest"

    def prepare(self) -> Sequence[object]:
        server, epmd, epmd_port = program("rabbitmq-server"), program("epmd"), str(free_port())
        settings = [f"default_pass = {self.password or 'guest'}", "log.console = true", "log.file = false"]
        if self.tls:
            settings += ["listeners.tcp = none", f"listeners.ssl.1 = {self.address}"]
            settings += [f"ssl_options.{each} = {self._cert}" for each in ("certfile", "keyfile")]
            settings += [f"ssl_options.cacertfile = {self.cacert}", "ssl_options.verify = verify_peer"]
            settings += [f"ssl_options.fail_if_no_peer_cert = {json.dumps(self.mutual)}"]
        else:
            settings += [f"listeners.tcp.1 = {self.address}"]
        self._environment = {
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": epmd_port,
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_CONFIG_FILE": str(self._write("rabbitmq.conf", *settings, *self.flags)),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self._write("plugins", "[].")),
            "RABBITMQ_MNESIA_BASE": str(self.folder / "data"),
            "RABBITMQ_LOG_BASE": str(self.folder),
            # Erlang's schedulers would spin while they wait.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none "
            "-kernel inet_dist_use_interface {127,0,0,1}",
        }
        # RabbitMQ would otherwise start Erlang's port mapper as a daemon, which outlives it.
        self._stack.callback(_end, self._spawn([epmd, "-port", epmd_port, "-address", HOST]))
        return [server]


class ApacheKafka(Server):
    """One process in KRaft mode, which is both broker and controller.

    With ``password``, ``user`` logs in by PLAIN or SCRAM. ``admin`` is a client with all rights, on another port.
    """

    client, ready, user = ("confluent_kafka", "kafka"), "Kafka Server started", "test"
    is_mock = False

    @cached_property
    def admin(self) -> Any:
        from confluent_kafka.admin import AdminClient

        return AdminClient({"bootstrap.servers": self.admin_address, "log_level": 0})

    def kill(self) -> None:
        vars(self).pop("admin", None)  # after a restart, its requests about groups would time out
        super().kill()

    def create_topic(self, name: str, partitions: int = 4, settings: Mapping[str, str] = {}) -> None:
        from confluent_kafka.admin import NewTopic

        self.admin.create_topics([NewTopic(name, partitions, config=dict(settings))])[name].result(START_S)
        # The controller answers before the broker knows of the topic.
        self._wait(lambda: name in self.admin.list_topics(timeout=START_S).topics)

    def prepare(self) -> Sequence[object]:
        java = [program("kafka-run-class"), "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
        java += ["-XX:-UsePerfData", f"-Djava.io.tmpdir={self.folder}"]
        self.admin_address = f"{HOST}:{free_port()}"
        controller = f"{HOST}:{free_port()}"
        protocol = ("SASL_" if self.password else "") + ("SSL" if self.tls else "PLAINTEXT")
        settings = self._write(
            "server.properties",
            "process.roles=broker,controller",
            "node.id=1",
            f"log.dirs={self.folder}/data",
            f"listeners=CLIENT://{self.address},ADMIN://{self.admin_address},CONTROLLER://{controller}",
            f"listener.security.protocol.map=CLIENT:{protocol},ADMIN:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name=ADMIN",
            "controller.listener.names=CONTROLLER",
            f"controller.quorum.voters=1@{controller}",
            "super.users=User:ANONYMOUS",
            "offsets.topic.replication.factor=1",
            "offsets.topic.num.partitions=1",
            "transaction.state.log.replication.factor=1",
            "transaction.state.log.min.isr=1",
            "transaction.state.log.num.partitions=1",
            "group.initial.rebalance.delay.ms=0",
            "log.cleaner.dedupe.buffer.size=2097152",
            *self._security_settings(),
            *self.flags,
        )
        storage = [*java, "kafka.tools.StorageTool", "format", f"--config={settings}"]
        storage += [f"--cluster-id={base64.urlsafe_b64encode(os.urandom(16)).decode().rstrip('=')}"]
        for bits in (256, 512) if self.password else ():
            storage += ["--add-scram", f"SCRAM-SHA-{bits}=[name={self.user},password={self.password}]"]
        if self._spawn(storage).wait():
            raise RuntimeError(f"formatting Kafka's storage failed:\n{self.log()}")
        return [*java, "kafka.Kafka", settings]

    def _security_settings(self) -> list[str]:
        settings = []
        if self.password:
            plain = "org.apache.kafka.common.security.plain.PlainLoginModule"
            scram = "org.apache.kafka.common.security.scram.ScramLoginModule"
            settings += ["sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"]
            settings += [f'plain.sasl.jaas.config={plain} required user_{self.user}="{self.password}";']
            settings += [f"scram-sha-{bits}.sasl.jaas.config={scram} required;" for bits in (256, 512)]
        if self.tls:
            settings += ["ssl.keystore.type=PEM", f"ssl.keystore.location={self._cert}"]
            settings += ["ssl.truststore.type=PEM", f"ssl.truststore.location={self.cacert}"]
            settings += [f"ssl.client.auth={'required' if self.mutual else 'none'}"]
        return [f"listener.name.client.{setting}" for setting in settings]


class Kafka:
    """The mock cluster of librdkafka, inside this process; or the real broker that ``GOSSAMER_TEST_KAFKA=HOST:PORT``
    names. The mock has no TLS and no passwords, and keeps only the last 5 MiB of each partition.

    ``kill`` closes the mock's connections and refuses new ones until ``start``. Its records stay.
    """

    has_disk = False

    def __enter__(self) -> Self:
        need_client("confluent_kafka", "kafka")
        self.address = os.environ.get(KAFKA_VARIABLE, "")
        self.is_mock = not self.address
        if self.is_mock:
            from confluent_kafka import cimpl

            self._library = ctypes.CDLL(cimpl.__file__)  # the Python client does not wrap rdkafka_mock.h
            settings, error = self._call("conf_new"), ctypes.create_string_buffer(512)
            self._call("conf_set", settings, b"log_level", b"3", error, ctypes.c_size_t(len(error)))
            self._owner = self._call("new", 0, settings, error, ctypes.c_size_t(len(error)))
            self._cluster = self._call("mock_cluster_new", self._owner, 1)
            self.mock("group_initial_rebalance_delay_ms", 0)
            self.address = ctypes.string_at(self.mock("cluster_bootstraps")).decode()
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_mock:
            self.mock("cluster_destroy")
            self._call("destroy", self._owner)

    def create_topic(self, name: str, partitions: int = 4) -> None:
        if self.is_mock:
            self.mock("topic_create", name.encode(), partitions, 1)
        else:
            from confluent_kafka.admin import AdminClient, NewTopic

            admin = AdminClient({"bootstrap.servers": self.address})
            admin.create_topics([NewTopic(name, partitions)])[name].result(START_S)

    def mock(self, name: str, *arguments: object) -> ctypes.c_void_p:
        """Call ``rd_kafka_mock_NAME`` for the cluster. Skips the test on a real broker."""
        if not self.is_mock:
            pytest.skip(f"it needs the mock cluster, and {KAFKA_VARIABLE} is set")
        return self._call(f"mock_{name}", self._cluster, *arguments)

    def kill(self) -> None:
        self.mock("broker_set_down", 1)

    def start(self) -> None:
        self.mock("broker_set_up", 1)

    def restart(self) -> None:
        self.kill()
        self.start()

    def _call(self, name: str, *arguments: object) -> ctypes.c_void_p:
        function = self._library[f"rd_kafka_{name}"]
        function.restype = ctypes.c_void_p
        return ctypes.c_void_p(function(*arguments))


class Etcd(Server):
    """One member. ``bench.etcd_cluster`` starts several."""

    user = "root"

    def prepare(self) -> Sequence[object]:
        program("etcd")
        self._environment = ETCD_ENVIRONMENT
        url = f"{'https' if self.tls else 'http'}://{self.address}"
        command = [*member_command(self.folder, 0, url, [f"http://{HOST}:{free_port()}"]), "--bcrypt-cost=4"]
        if self.tls:
            command += [f"--cert-file={self._cert}", f"--key-file={self._cert}"]
        if self.mutual:
            command += [f"--trusted-ca-file={self.cacert}", "--client-cert-auth"]
        return [*command, *self.flags]

    def _answers(self) -> bool:
        return "leader" in json.loads(self.http("POST", "/v3/maintenance/status", {}))

    def _create_user(self) -> None:
        self.http("POST", "/v3/auth/user/add", {"name": "root", "password": self.password})
        self.http("POST", "/v3/auth/role/add", {"name": "root"})
        self.http("POST", "/v3/auth/user/grant", {"user": "root", "role": "root"})
        self.http("POST", "/v3/auth/enable", {})


class Consul(Server):
    """``password`` is an ACL token."""

    ready = "Synced node info"

    def prepare(self) -> Sequence[object]:
        ports = {"dns": -1, "http": -1, "grpc": -1, "serf_wan": -1, "server": free_port(), "serf_lan": free_port()}
        settings: dict[str, Any] = {
            "server": True,
            "bootstrap": True,
            "node_name": "test",
            "data_dir": str(self.folder / "data"),
            "bind_addr": HOST,
            "client_addr": HOST,
            "ports": {**ports, "https" if self.tls else "http": self.port},
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
        }
        if self.tls:
            settings |= {"cert_file": str(self._cert), "key_file": str(self._cert), "ca_file": str(self.cacert)}
            settings |= {"verify_incoming_https": self.mutual}
        if self.password:
            tokens = {"master": self.password, "agent": self.password}
            settings["acl"] = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        return [program("consul"), "agent", "-config-file", self._write("c.json", json.dumps(settings)), *self.flags]


class ZooKeeper(Server):
    """With ``password``, only ``user`` may use the root node, by the scheme ``digest``. Sessions last 1 to 60 s."""

    client, user = ("kazoo", "zookeeper"), "test"

    def prepare(self) -> Sequence[object]:
        shares = [Path(each).parent / "share/java" for each in os.get_exec_path()]
        jars = next((each for each in shares if (each / "zookeeper.jar").exists()), None)
        if jars is None:
            pytest.skip("zookeeper.jar is not in share/java beside a folder of PATH: .ci/install-services installs it")
        self._plain_port = free_port() if self.tls else self.port
        settings = [f"dataDir={self.folder}/data", f"clientPortAddress={HOST}", f"clientPort={self._plain_port}"]
        settings += ["tickTime=500", "maxSessionTimeout=60000", "maxClientCnxns=0", "admin.enableServer=false"]
        if self.tls:
            settings += [f"secureClientPortAddress={HOST}", f"secureClientPort={self.port}"]
            settings += ["serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory"]
            settings += [f"ssl.keyStore.location={self._cert}", f"ssl.trustStore.location={self.cacert}"]
            settings += [f"ssl.clientAuth={'need' if self.mutual else 'none'}", "ssl.hostnameVerification=false"]
        # The manifest of Debian's jar names its libraries in /usr/share/java, where an unpacked package has none.
        path = jars / "zookeeper.jar" if jars.samefile("/usr/share/java") else jars / "*"
        java = [program("java"), "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", path]
        return [
            *java,
            "org.apache.zookeeper.server.ZooKeeperServerMain",
            self._write("zoo.cfg", *settings, *self.flags),
        ]

    def _answers(self) -> bool:
        with socket.create_connection((HOST, self._plain_port), timeout=2) as connection:
            connection.sendall(b"srvr")
            return b"Mode: standalone" in connection.makefile("rb").read() and self._is_listening()

    def _create_user(self) -> None:
        from kazoo.client import KazooClient
        from kazoo.security import make_digest_acl

        client = KazooClient(f"{HOST}:{self._plain_port}")
        client.start(START_S)
        try:
            client.set_acls("/", [make_digest_acl(self.user, self.password, all=True)])
        finally:
            client.stop()
            client.close()


class Dnsmasq(Server):
    """It knows only names below ``.test``. With ``system=True`` it takes port 53 of a loopback address of its own, so
    that ``getaddrinfo`` can ask it: see ``resolving``. That needs root."""

    ready = r"read \S+/hosts"

    def __init__(self, *, system: bool = False, flags: Sequence[str] = ()) -> None:
        super().__init__(flags=flags)
        if system:
            if subprocess.run([program("unshare"), "--mount", "true"], capture_output=True, check=False).returncode:
                pytest.skip("a resolv.conf of its own needs root and mount namespaces")
            self.host, self.port = f"127.78.{self.port // 256}.{self.port % 256}", 53

    def publish(self, names: Mapping[str, Sequence[str]]) -> None:
        """Replace all A and AAAA records: ``{"mesh.test": ["127.0.0.2", "127.0.0.3"]}``."""
        self._write("next", *(f"{each} {name}" for name in names for each in names[name])).rename(self._hosts)
        if self.process is not None:
            before = len(re.findall(self.ready, self.log()))
            self.process.send_signal(signal.SIGHUP)
            self._wait(lambda: len(re.findall(self.ready, self.log())) > before)

    def resolving(self, command: Sequence[str]) -> list[str]:
        """A command that runs ``command``, under the same process id, with this server as its only name server."""
        script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return [program("unshare"), "--mount", "sh", "-c", script, str(self._resolv_conf), *command]

    def prepare(self) -> Sequence[object]:
        self._hosts, self._resolv_conf = self._write("hosts"), self._write("resolv.conf", f"nameserver {self.host}")
        command = [program("dnsmasq"), "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]
        command += ["--bind-interfaces", f"--listen-address={self.host}", f"--port={self.port}", "--local=/test/"]
        return [*command, f"--addn-hosts={self._hosts}", *self.flags]


class PostgreSQL(Server):
    """Its database is ``postgres``. It refuses to run as root, so there it runs as ``nobody``."""

    client, ready, user = ("asyncpg", "postgres"), "ready to accept connections", "test"
    crash = signal.SIGQUIT  # no checkpoint, as with SIGKILL; but its workers, which leave the group, end too

    def prepare(self) -> Sequence[object]:
        self._cert.chmod(0o600)
        if os.geteuid() == 0:
            self._account = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
            for each in self.folder, self._cert:
                os.chown(each, NOBODY, NOBODY)
        if self._spawn(
            [program("initdb"), "-D", "data", "-U", self.user, "-E", "UTF8", "--no-sync", "--auth=trust"]
            + ([f"--pwfile={self.password_file}"] if self.password else [])
        ).wait():
            raise RuntimeError(f"initdb failed:\n{self.log()}")
        rule = f"{'hostssl' if self.tls else 'host'} all all {HOST}/32 {'scram-sha-256' if self.password else 'trust'}"
        self._write("data/pg_hba.conf", rule + (" clientcert=verify-ca" if self.mutual else ""))
        command = [program("postgres"), "-D", "data", "-h", HOST, "-p", self.port, "-k", ""]
        if self.tls:
            command += ["--ssl=on", f"--ssl_cert_file={self._cert}", f"--ssl_key_file={self._cert}"]
            command += [f"--ssl_ca_file={self.cacert}"]
        return [*command, *self.flags]


class MongoDB(Server):
    """With ``password``, ``user`` is defined in the database ``admin``: add ``authSource=admin`` to the URL."""

    client, ready, user = ("pymongo", "mongodb"), "Waiting for connections", "test"

    def prepare(self) -> Sequence[object]:
        command = [program("mongod"), "--dbpath", self.folder, "--bind_ip", HOST, "--port", self.port, "--nounixsocket"]
        command += ["--wiredTigerCacheSizeGB", 0.25, "--setParameter", "diagnosticDataCollectionEnabled=false"]
        if self.password:
            command += ["--auth"]
        if self.tls:
            command += ["--tlsMode", "requireTLS", "--tlsCertificateKeyFile", self._cert, "--tlsCAFile", self.cacert]
            command += [] if self.mutual else ["--tlsAllowConnectionsWithoutCertificates"]
        return [*command, *self.flags]

    def _create_user(self) -> None:
        from pymongo import MongoClient

        files = {"tlsCAFile": str(self.cacert), "tlsCertificateKeyFile": str(self.client_cert)} if self.tls else {}
        with MongoClient(HOST, self.port, **files) as client:
            client.admin.command("createUser", self.user, pwd=self.password, roles=["root"], writeConcern={"j": True})


class Kubernetes(Server):
    """An API server on an etcd of its own. No controller and no kubelet runs, so it checks and stores objects, and
    starts no pod. ``kubeconfig`` is the file for ``helm`` and ``kubectl``."""

    def __init__(self) -> None:
        super().__init__(tls=True)
        self._token = base64.b16encode(os.urandom(16)).decode()

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        """The answer to an administrator's request."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        return json.loads(self.http(method, path, body, headers))

    def shell(self, script: str) -> str:
        """The output of commands that run in the checkout, and that see no other cluster. Each has to succeed."""
        done = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", script],
            cwd=Path(__file__).parents[1],
            env={"PATH": os.environ["PATH"], "HOME": str(self.folder), "KUBECONFIG": str(self.kubeconfig)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        print(f"{time.strftime('%X')} $ {script}\n{done.stdout[-4000:]}{done.stderr[-4000:]}", flush=True)
        assert done.returncode == 0, f"{script}\n{done.stderr}"
        return done.stdout.strip()

    def prepare(self) -> Sequence[object]:
        server = program("kube-apiserver")
        etcd = self._stack.enter_context(Etcd())
        cluster = {"server": f"https://{self.address}", "certificate-authority": str(self.cacert)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig = self._write("kubeconfig", json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
        key = self._write("accounts.key", key_in_pem(rsa.generate_private_key(65537, 2048)).decode())
        return [
            server,
            f"--etcd-servers=http://{etcd.address}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self.port}",
            f"--tls-cert-file={self._cert}",
            f"--tls-private-key-file={self._cert}",
            f"--token-auth-file={self._write('tokens', f'{self._token},admin,1,system:masters')}",
            "--authorization-mode=RBAC",
            "--endpoint-reconciler-type=none",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--disable-admission-plugins=ServiceAccount",  # it waits for a controller
        ]

    def _answers(self) -> bool:
        self.http("GET", "/readyz", headers={"Authorization": f"Bearer {self._token}"})
        return bool(self.ask("GET", "/api/v1/namespaces/default"))
