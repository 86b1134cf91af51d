"""Runs the pods of a rendered chart as processes, with their command, variables, probes and grace period.

Each has a loopback address of its own, and dnsmasq has the name of the headless service. The paths of volumes are
replaced by folders. The image and the security context are not used.
"""

from __future__ import annotations

import asyncio
import base64
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp

from tests.deploy.chart import ROOT
from tests.services import Dnsmasq

READY_S = 120.0


@dataclass
class Pod:
    ip: str
    process: subprocess.Popen[bytes]
    environment: dict[str, str]
    log: Path


class Pods:
    """``running`` has them by their ordinal."""

    def __init__(self, objects: dict[str, Any], dns: Dnsmasq, folder: Path) -> None:
        self.running: dict[int, Pod] = {}
        self.secrets = folder / "secret"
        self._dns, self._folder, self._numbers = dns, folder, count(1)
        self._set, self._service = objects["StatefulSet"], objects["Service"]
        self._spec = self._set["spec"]["template"]["spec"]
        (self._container,) = self._spec["containers"]
        self._ports = {each["name"]: each["containerPort"] for each in self._container["ports"]}
        self._config = objects.get("ConfigMap", {}).get("data", {})
        self.secrets.mkdir()
        for name, value in objects["Secret"]["data"].items():
            (self.secrets / name).write_bytes(base64.b64decode(value))

    def close(self) -> None:
        for each in self.running.values():
            each.process.kill()
            each.process.wait()

    def address(self, ordinal: int, port: str = "mesh") -> str:
        return f"{self.running[ordinal].ip}:{self._ports[port]}"

    def logs(self) -> str:
        """The output of all pods that have run."""
        return "".join(each.read_text() for each in sorted(self._folder.glob("*.log")))

    async def start(self, ordinal: int) -> None:
        """Start a pod at an address that none has had, and wait until it is ready."""
        name, ip = f"{self._set['metadata']['name']}-{ordinal}", f"127.79.0.{next(self._numbers)}"
        fields = {"metadata.name": name, "status.podIP": ip, "spec.nodeName": f"worker-{ordinal}"}
        environment = {}
        mounts = {each["mountPath"]: self._volume(each["name"], ordinal) for each in self._container["volumeMounts"]}

        def expand(text: str) -> str:
            text = re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], text)
            return re.sub(rf"(?<![^=])({'|'.join(mounts)})(?=/|$)", lambda found: str(mounts[found[1]]), text)

        for each in self._container["env"]:
            value = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            environment[each["name"]] = expand(value)
        environment |= {name: os.environ[name] for name in ("PYTHONPATH",) if name in os.environ}
        environment["PATH"] = f"{Path(sys.executable).parent}:{os.defpath}"
        command = [expand(each) for each in self._container["command"] + self._container["args"]]
        with (log := self._folder / f"{name}-{ip}.log").open("wb") as output:
            process = subprocess.Popen(  # noqa: ASYNC220
                self._dns.resolving(command),
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.running[ordinal] = Pod(ip, process, environment, log)
        self._publish()
        async with asyncio.timeout(READY_S):
            for probe in "startupProbe", "readinessProbe", "livenessProbe":
                while not await self.passes(ordinal, probe):
                    assert process.poll() is None, log.read_text()
                    await asyncio.sleep(0.1)

    async def stop(self, ordinal: int, how: signal.Signals = signal.SIGTERM) -> None:
        """Raises if the pod needs more than its grace period, or fails."""
        pod = self.running[ordinal]
        pod.process.send_signal(how)
        async with asyncio.timeout(self._spec["terminationGracePeriodSeconds"]):
            while pod.process.poll() is None:  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        assert pod.process.returncode == (0 if how == signal.SIGTERM else -how), pod.log.read_text()
        del self.running[ordinal]
        self._publish()

    def delete_volume(self, ordinal: int) -> None:
        shutil.rmtree(self._volume("data", ordinal))

    async def exec(self, ordinal: int, *command: str) -> str:
        """As ``kubectl exec``."""
        environment = self.running[ordinal].environment
        return await asyncio.to_thread(subprocess.check_output, command, cwd=ROOT, env=environment, text=True)

    async def passes(self, ordinal: int, probe: str) -> bool:
        request = self._container[probe]["httpGet"]
        with suppress(aiohttp.ClientError):
            await self.get(ordinal, request["port"], request["path"])
            return True
        return False

    async def get(self, ordinal: int, port: str, path: str, **headers: str) -> str:
        url = f"http://{self.address(ordinal, port)}{path}"
        async with aiohttp.request("GET", url, headers=headers, raise_for_status=True) as answer:
            return await answer.text()

    def _volume(self, name: str, ordinal: int) -> Path:
        volume = next((each for each in self._spec["volumes"] if each["name"] == name), {})
        if "secret" in volume:
            return self.secrets
        folder = Path(volume["hostPath"]["path"]) if "hostPath" in volume else self._folder / f"{name}-{ordinal}"
        folder.mkdir(exist_ok=True)
        if "configMap" in volume:
            for file, text in self._config.items():
                (folder / file).write_text(text, encoding="utf-8")
        return folder

    def _publish(self) -> None:
        assert self._service["spec"]["publishNotReadyAddresses"] and self._service["spec"]["clusterIP"] == "None"
        name = "{name}.{namespace}.svc.test".format_map(self._service["metadata"])
        self._dns.publish({name: [each.ip for each in self.running.values()]})
