"""Real servers that receive traces and logs."""

from __future__ import annotations

import os
from collections.abc import Sequence

from tests.services import HOST, NOBODY, Server, free_port, program


class Jaeger(Server):
    """``address`` answers queries, and ``zipkin_url`` takes spans. The Jaeger of conda-forge has no port for OTLP."""

    ready = '"status":"ready"'

    # By default, these listen on fixed ports of all interfaces.
    OTHER_PORTS = (
        "admin.http.host-port",
        "collector.grpc-server.host-port",
        "collector.http-server.host-port",
        "http-server.host-port",
        "processor.jaeger-binary.server-host-port",
        "processor.jaeger-compact.server-host-port",
        "processor.zipkin-compact.server-host-port",
        "query.grpc-server.host-port",
    )

    def prepare(self) -> Sequence[object]:
        addresses = {flag: f"{HOST}:{free_port()}" for flag in ("collector.zipkin.host-port", *self.OTHER_PORTS)}
        addresses["query.http-server.host-port"] = self.address
        addresses["reporter.grpc.host-port"] = addresses["collector.grpc-server.host-port"]
        self.zipkin_url = f"http://{addresses['collector.zipkin.host-port']}/api/v2/spans"
        self._environment["JAEGER_DISABLED"] = "true"  # it would send its own traces to the default port
        return [program("jaeger-all-in-one"), *(f"--{flag}={address}" for flag, address in addresses.items())]


class OpenSearch(Server):
    """A cluster of one node."""

    ready = r"recovered \[\d+\] indices"

    def prepare(self) -> Sequence[object]:
        command = [program("opensearch")]
        config = self.folder / "config"
        config.mkdir()
        self._write(
            "config/opensearch.yml",
            "discovery.type: single-node",
            "cluster.routing.allocation.disk.threshold_enabled: false",
            f"network.host: {HOST}",
            f"http.port: {self.port}",
            f"transport.port: {free_port()}",
            f"path.data: {self.folder}/data",
            f"path.logs: {self.folder}/logs",
        )
        self._write(
            "config/jvm.options",
            "-Xmx512m",
            "-XX:TieredStopAtLevel=1",  # starts faster
            "-javaagent:agent/opensearch-agent.jar",
        )
        self._write(
            "config/log4j2.properties",
            "appender.console.type = Console",
            "appender.console.name = console",
            "rootLogger.level = info",
            "rootLogger.appenderRef.console.ref = console",
        )
        self._environment |= {"OPENSEARCH_PATH_CONF": str(config), "OPENSEARCH_TMPDIR": str(self.folder)}
        self._environment["JAVA_HOME"] = os.environ.get("JAVA_HOME", "")  # conda-forge bundles no Java with it
        if os.geteuid() == 0:  # it does not run as root
            for folder in (self.folder, config):
                os.chown(folder, NOBODY, NOBODY)
            self._account = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        return command
