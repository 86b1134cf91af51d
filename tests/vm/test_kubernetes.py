"""docs/operations/containers.md on real pods. Each test continues where the previous one has ended.

A customer places orders meanwhile. The oracle is the ledger: plain files on the machine, with a line for each effect.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.vm.cluster import Cluster, is_ready
from tests.vm.guide import Guide
from tests.vm.images import SHOP
from tests.vm.machine import Machine

GUIDE = Guide("docs/operations/containers.md")
VOLUME = {"name": "ledger", "hostPath": {"path": "/ledger"}}
MOUNT = {"name": "ledger", "mountPath": "/ledger"}
CUSTOMER = {
    "restartPolicy": "Never",
    "volumes": [VOLUME, {"name": "secrets", "secret": {"secretName": "shop-gossamer"}}],
    "containers": [
        {
            "name": "customer",
            "image": f"{SHOP}:v1",
            "command": ["python", "customer.py"],
            "volumeMounts": [MOUNT, {"name": "secrets", "mountPath": "/secrets"}],
        }
    ],
}


class Shop:
    def __init__(self, cluster: Cluster, machine: Machine) -> None:
        self.cluster = cluster
        self.machine = machine
        self.first_members: dict[str, str] = {}

    def mark(self, name: str) -> None:
        self.machine.run(f"touch /ledger/{name}", user="root")

    def ledger(self, book: str) -> list[int]:
        return sorted(map(int, self.machine.run(f"echo $(< /ledger/{book})", user="root").split()))

    def members(self) -> dict[str, str]:
        """The ids of those that are alive, by name."""
        rows = json.loads(self.cluster.shell(GUIDE.line("-- gossamer members") + " --json"))
        return {row["name"]: row["id"] for row in rows if row["state"] == "alive"}

    def wait_for_pods(self, count: int, release: str) -> None:
        """Wait until there are exactly that many, all ready. No container may have crashed on the way."""

        def is_settled() -> bool:
            pods = self.cluster.pods()
            pods.pop("customer", None)
            for name, pod in pods.items():
                for container in pod["status"].get("containerStatuses", ()):
                    assert container["restartCount"] == 0, self.cluster.shell(f"kubectl logs --previous {name}")
            images = [pod["spec"]["containers"][0]["image"] for pod in pods.values()]
            return images == [f"{SHOP}:{release}"] * count and all(map(is_ready, pods.values()))

        self.cluster.wait_until(is_settled)

    def has_customer_finished(self) -> bool:
        phase = self.cluster.pods()["customer"]["status"]["phase"]
        assert phase != "Failed", self.cluster.shell("kubectl logs customer")
        return phase == "Succeeded"

    def wait_for_orders(self) -> None:
        """Wait until the present pods have completed some more."""
        wanted = len(self.ledger("completed")) + 3
        try:
            self.machine.wait_until(f"test $(wc -l < /ledger/completed) -ge {wanted}", user="root")
        finally:
            assert not self.has_customer_finished()


@pytest.fixture(scope="module")
def shop(new_machine: Machine) -> Iterator[Shop]:
    with Cluster() as cluster:
        cluster.add_node(new_machine)
        new_machine.run("install -d -o 10001 /ledger; install -o 10001 /dev/null /ledger/completed", user="root")
        yield Shop(cluster, new_machine)


def test_three_pods_form_a_mesh_that_a_client_finds(shop: Shop) -> None:
    shop.mark("model-v1")
    values = json.dumps({"volumes": [VOLUME], "volumeMounts": [MOUNT]})
    shop.cluster.shell(f"{GUIDE.line('helm install')} --set-json '{values}'")
    shop.wait_for_pods(3, "v1")
    shop.cluster.shell(GUIDE.line("rollout status"))
    shop.first_members = shop.members()
    assert sorted(shop.first_members) == [f"shop-gossamer-{ordinal}" for ordinal in range(3)]

    shop.cluster.ask("POST", "/api/v1/namespaces/default/pods", {"metadata": {"name": "customer"}, "spec": CUSTOMER})
    shop.wait_for_orders()


def test_a_rollout_waits_for_the_warm_up(shop: Shop) -> None:
    def address() -> str | None:
        return shop.cluster.pods().get("shop-gossamer-2", {}).get("status", {}).get("podIP")

    former = address()
    shop.cluster.shell(GUIDE.line("image.tag=v2"))
    shop.cluster.wait_until(lambda: address() not in (former, None))
    request = rf"GET /readyz?agents HTTP/1.0\r\nHost: {address()}:8088\r\n\r\n"
    probe = f"(printf '{request}' >&3; grep 'warming up' <&3) 3<> /dev/tcp/{address()}/8088"
    shop.machine.wait_until(probe, user="root")
    shop.wait_for_orders()  # which takes longer than the period of the kubelet's probe
    assert [name for name, pod in shop.cluster.pods().items() if not is_ready(pod)] == ["shop-gossamer-2"]

    shop.mark("model-v2")
    shop.wait_for_pods(3, "v2")
    shop.wait_for_orders()


def test_a_deleted_pod_returns_as_the_same_member(shop: Shop) -> None:
    shop.cluster.shell("kubectl delete pod shop-gossamer-1")
    shop.wait_for_pods(3, "v2")
    shop.wait_for_orders()
    assert shop.members() == shop.first_members


def test_from_three_pods_to_five_and_back(shop: Shop) -> None:
    shop.cluster.shell(GUIDE.line("replicas=5"))
    shop.wait_for_pods(5, "v2")
    shop.wait_for_orders()
    assert len(shop.members()) == 5

    shop.cluster.shell(GUIDE.line("replicas=5").replace("replicas=5", "replicas=3"))
    shop.wait_for_pods(3, "v2")
    shop.wait_for_orders()
    assert shop.members() == shop.first_members


def test_each_task_completes_and_no_once_repeats(shop: Shop) -> None:
    assert 0 in shop.ledger("charged")
    assert 0 not in shop.ledger("shipped")  # it has been open since before the rollout
    shop.mark("closed")
    shop.cluster.wait_until(shop.has_customer_finished)
    ordered = shop.ledger("ordered")
    for book in ("confirmed", "charged", "shipped", "completed"):
        assert shop.ledger(book) == ordered, book


def test_each_pod_has_all_confirmed_writes(shop: Shop) -> None:
    for ordinal in range(3):
        state = json.loads(shop.cluster.shell(f"kubectl exec shop-gossamer-{ordinal} -- gossamer dump --json"))
        assert sorted(state["value"]["orders"]) == shop.ledger("confirmed")


def test_a_backup_is_copied_out_of_a_pod(shop: Shop, tmp_path: Path) -> None:
    shop.cluster.shell(f"cd {tmp_path}\n{GUIDE.block('umask')}")
    listing = shop.cluster.shell(f"{sys.executable} -m gossamer backup --verify {tmp_path}/mesh.backup")
    assert all(name in listing for name in shop.first_members)
