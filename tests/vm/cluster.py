"""Kubernetes with one node, the emulated machine. The control plane runs on the host's loopback, where it is fast.

ssh carries the connections between the API server and the kubelet. In place of CoreDNS, dnsmasq serves the addresses
that Kubernetes publishes for each Service. In place of a provisioner, there are local volumes.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.services import Kubernetes, free_port, program
from tests.vm.images import PAUSE, pack_images
from tests.vm.machine import ADDRESS, BOOT_S, Machine

NODE = "localhost"  # the API server connects to the kubelet by this name
VOLUMES = 5
CONTROLLERS = "statefulset,endpointslice,persistentvolume-binder,nodelifecycle,disruption,horizontalpodautoscaling"
CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
stats_collect_period = 3600
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "/mnt/network"}}
"""
BRIDGE = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}
START = f"""
mount -o ro /dev/vdb /mnt
mkdir -p /run/names /volumes/{{1..{VOLUMES}}}
dnsmasq --no-resolv --no-hosts --local=/#/ --hostsdir=/run/names --listen-address={ADDRESS} --bind-interfaces
cp /mnt/containerd.toml /etc/containerd/config.toml
systemctl start containerd
ctr --namespace k8s.io images import /mnt/images.tar
systemd-run --unit kubelet /mnt/kubelet --config /mnt/kubelet.json --kubeconfig /mnt/kubeconfig \\
    --hostname-override {NODE} --node-ip {ADDRESS} --housekeeping-interval 10m
"""


class Cluster(Kubernetes):
    """It has no node until ``add_node``."""

    def __init__(self) -> None:
        super().__init__()
        self._kubelet_port = free_port()

    def add_node(self, machine: Machine) -> None:
        """Boot the machine, and return when it takes pods."""
        machine.boot(self._pack_disk(machine))
        machine.forward(to_host=self.port, to_machine=self._kubelet_port)
        machine.run(START, user="root")

        # The machine's clock falls behind the host's, so the kubelet's heartbeats are late.
        self._run("kube-controller-manager", f"--controllers={CONTROLLERS}", "--node-monitor-grace-period=1h")
        self._run("kube-scheduler")
        for number in range(1, VOLUMES + 1):
            self._add_volume(number)

        closed = threading.Event()
        self._names = self._stack.enter_context(ThreadPoolExecutor()).submit(self._publish_names, machine, closed)
        self._stack.callback(closed.set)
        self.wait_until(lambda: any(map(is_ready, self.ask("GET", "/api/v1/nodes")["items"])))

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in self.ask("GET", "/api/v1/pods")["items"]}

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + BOOT_S
        while not condition():
            assert not self._names.done(), self._names.exception()
            assert time.monotonic() < deadline, self.shell("kubectl get nodes,pods,events")
            time.sleep(2)

    def prepare(self) -> Sequence[object]:
        return [
            *super().prepare(),
            "--kubelet-preferred-address-types=Hostname",
            f"--kubelet-client-certificate={self._cert}",
            f"--kubelet-client-key={self._cert}",
        ]

    def _run(self, name: str, *flags: str) -> None:
        command = [program(name), f"--kubeconfig={self.kubeconfig}", "--secure-port=0", "--leader-elect=false", *flags]
        process = self._stack.enter_context(self._spawn(command))
        self._stack.callback(process.kill)

    def _pack_disk(self, machine: Machine) -> Path:
        """A disk with all that makes the machine a node."""
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "address": self.host,
            "port": self._kubelet_port,
            "tlsCertFile": "/mnt/server.pem",
            "tlsPrivateKeyFile": "/mnt/server.pem",
            "authentication": {"x509": {"clientCAFile": "/mnt/authority.pem"}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [ADDRESS],
            "clusterDomain": "cluster.local",
            "makeIPTablesUtilChains": False,
            "localStorageCapacityIsolation": False,
        }
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}
        files = self.folder / "node"
        (files / "network").mkdir(parents=True)
        (files / "network/pods.conflist").write_text(json.dumps(network))
        (files / "containerd.toml").write_text(CONTAINERD)
        (files / "kubelet.json").write_text(json.dumps(kubelet))
        (files / "kubeconfig").write_text(self.kubeconfig.read_text().replace(str(self.cacert), "/mnt/authority.pem"))
        shutil.copy(self.cacert, files / "authority.pem")
        shutil.copy(self._cert, files / "server.pem")
        shutil.copy(program("kubelet"), files)
        pack_images(machine.image, files / "images.tar")
        disk = self.folder / "node.img"
        subprocess.run([program("mke2fs"), "-q", "-t", "ext4", "-d", files, disk, "1G"], check=True)
        return disk

    def _add_volume(self, number: int) -> None:
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "local": {"path": f"/volumes/{number}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        }
        self.ask("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": spec})

    def _publish_names(self, machine: Machine, closed: threading.Event) -> None:
        published = ""
        while not closed.wait(2):
            hosts = ""
            for group in self.ask("GET", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")["items"]:
                service = group["metadata"]["labels"]["kubernetes.io/service-name"]
                for endpoint in group["endpoints"] or ():
                    if endpoint["conditions"]["ready"]:
                        hosts += f"{endpoint['addresses'][0]} {service}.default.svc.cluster.local\n"
            if hosts != published:
                machine.run(f"echo '{hosts}' > /run/hosts; mv /run/hosts /run/names", user="root")
                published = hosts


def is_ready(pod_or_node: dict[str, Any]) -> bool:
    conditions = pod_or_node["status"].get("conditions", ())
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)
