"""The chart on a real API server, and the Compose file as Compose reads it."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from gossamer.mesh.cli.input.options import GRACE_S
from gossamer.mesh.cli.process.stopping import stop_timeout_s
from tests.deploy.chart import ROOT, HelmFailed, helm, render
from tests.services import Kubernetes, program
from tests.vm.guide import Guide

pytestmark = pytest.mark.services

ALL_VALUES = {
    "image": {"repository": "registry.example/shop", "tag": "7", "pullSecrets": [{"name": "registry"}]},
    "program": "worker.py",
    "args": ["--log-level", "info"],
    "env": [{"name": "REGION", "value": "eu"}],
    "waitForAgents": True,
    "mesh": "yes: no",
    "existingSecret": "ours",
    "invitationSecret": "invited",
    "config": {"state": {"blob_bytes_max": "8Gi"}},
    "envFrom": [{"secretRef": {"name": "database"}}],
    "serviceAccountName": "shop",
    "podLabels": {"tier": 1},
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}},
    "ipv6": True,
    "storage": {"size": "1Gi", "className": "fast"},
    "autoscaling": {"enabled": True},
    "podAnnotations": {"team": "shop"},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "spot", "operator": "Exists"}],
    "volumes": [{"name": "database", "secret": {"secretName": "database"}}],
    "volumeMounts": [{"name": "database", "mountPath": "/run/secrets/database"}],
}


def test_the_api_server_takes_the_chart() -> None:
    helm("lint", "--strict")
    with Kubernetes() as cluster:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        cluster.ask("POST", "/api/v1/namespaces", {"metadata": {"name": "strict", "labels": labels}})
        there = f"--kubeconfig={cluster.kubeconfig}", "--namespace=strict"

        def get(api: str, kind: str, name: str = "shop-gossamer") -> dict:
            return cluster.ask("GET", f"/{api}/namespaces/strict/{kind}/{name}")

        helm("install", *there, "shop")
        secret = get("api/v1", "secrets")["data"]
        helm("upgrade", *there, "shop", replicas=10)
        assert get("api/v1", "secrets")["data"] == secret
        assert get("apis/apps/v1", "statefulsets")["spec"]["replicas"] == 10

        # Only a pod is checked in full, and against the policy of its namespace.
        helm("install", *there, "gossamer-full", **ALL_VALUES)
        for name in "shop-gossamer", "gossamer-full":
            pod = get("apis/apps/v1", "statefulsets", name)["spec"]["template"]
            pod["metadata"]["name"] = f"{name}-0"
            pod["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": f"data-{name}-0"}})
            cluster.ask("POST", "/api/v1/namespaces/strict/pods", pod)
            budget = get("apis/policy/v1", "poddisruptionbudgets", name)["spec"]["selector"]["matchLabels"]
            assert budget == get("api/v1", "services", name)["spec"]["selector"]
            assert budget.items() <= pod["metadata"]["labels"].items()
        assert pod["metadata"]["labels"]["tier"] == "1"
        taken = pod["spec"] | pod["spec"]["containers"][0]
        for key in ("serviceAccountName", "affinity", "envFrom"):
            assert taken[key] == ALL_VALUES[key]
        assert get("apis/autoscaling/v2", "horizontalpodautoscalers", name)["spec"]["scaleTargetRef"]["name"] == name


@pytest.mark.parametrize("is_server_side", [True, False], ids=["as Helm 4", "as Helm 3"])
def test_the_guide_enables_the_autoscaler_and_keeps_the_count(is_server_side: bool) -> None:
    guide = Guide("docs/operations/containers.md")
    program("helm")
    program("kubectl")
    with Kubernetes() as cluster:

        def count_after(script: str) -> int:
            cluster.shell(script)
            return cluster.ask("GET", "/apis/apps/v1/namespaces/default/statefulsets/shop-gossamer")["spec"]["replicas"]

        assert count_after(f"{guide.line('helm install')} --server-side={is_server_side}") == 3
        assert count_after(guide.line("replicas=5")) == 5
        repetition = "" if is_server_side else guide.line("kubectl scale")
        assert count_after(guide.block("kubectl scale") + repetition) == 6
        cluster.shell("kubectl get horizontalpodautoscaler shop-gossamer")
        assert count_after(guide.line("image.tag=v2")) == 6
        assert count_after("helm rollback shop") == 6
        if is_server_side:
            assert count_after(guide.line("--force-conflicts")) == 4


@pytest.mark.parametrize(("values", "path"), [({}, "/readyz"), ({"waitForAgents": True}, "/readyz?agents")])
def test_pods_wait_for_their_agents_only_on_request(values: dict[str, bool], path: str) -> None:
    (container,) = render(**values)["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert container["readinessProbe"]["httpGet"]["path"] == path


@pytest.mark.parametrize("grace_s", [0, 600])
def test_kubernetes_waits_for_the_hand_over(grace_s: int) -> None:
    pod = render(graceSeconds=grace_s)["StatefulSet"]["spec"]["template"]["spec"]
    assert f"--grace={grace_s}" in pod["containers"][0]["args"]
    assert pod["terminationGracePeriodSeconds"] >= stop_timeout_s(grace_s)


@pytest.mark.parametrize(
    ("name", "value"), [("replicaCount", 5), ("graceSeconds", "10s"), ("podLabels", {"app.kubernetes.io/name": "x"})]
)
def test_a_wrong_value_is_named(name: str, value: object) -> None:
    with pytest.raises(HelmFailed, match=name):
        render(**{name: value})


@pytest.mark.parametrize("values", [{}, {"merge": True}])
def test_pods_change_their_secret_only_on_request(values: dict[str, bool]) -> None:
    (container,) = render(**values)["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert ("--merge" in container["args"]) == bool(values)


def test_numbers_and_flags_become_the_text_that_was_written() -> None:
    values = {"args": ["--limit", 10_000_000, 0.5], "podAnnotations": {"scrape": True, "port": 8088, "a": 'b: "c"'}}
    pod = render(**values)["StatefulSet"]["spec"]["template"]
    assert pod["spec"]["containers"][0]["args"][-3:] == ["--limit", "10000000", "0.5"]
    assert pod["metadata"]["annotations"] == {"scrape": "true", "port": "8088", "a": 'b: "c"'}


def test_the_chart_takes_the_values_that_a_parent_chart_passes() -> None:
    assert "StatefulSet" in render(**{"enabled": True, "global": {"region": "eu"}})


def test_compose_reads_its_file(tmp_path: Path) -> None:
    command = [program("docker-compose"), "--file", ROOT / "compose.yaml", "config", "--format=json"]
    ((name, service),) = json.loads(subprocess.check_output(command, env={"HOME": str(tmp_path)}))["services"].items()
    assert f"dns://{name}:17470" in service["command"]
    assert not {"container_name", "ports"} & service.keys()  # either would prevent --scale
    assert service["stop_grace_period"] == "{:.0f}m{:.0f}s".format(*divmod(stop_timeout_s(GRACE_S), 60))
