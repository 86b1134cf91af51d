"""The rate of joblib loops on a ``MeshCluster``, in turns with an earlier release.

A caller and two machines with a worker for each core run on hosts of their own. It needs Linux, root, a checkout, the
extra ``dask``, joblib and numpy: ``python -m bench.dask_joblib [COMMIT] [--json]``.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from importlib.util import find_spec
from io import BytesIO
from pathlib import Path
from statistics import median

from bench.dask_cluster import Turn, start_machines
from bench.release_tree import RELEASE, ROOT
from bench.table import Line, show
from tests.lan.lan import Lan

ROUNDS = 3
RATIO_MIN = 0.8

CALLER = """
import json, time
import joblib, numpy
from dask.system import CPU_COUNT
from gossamer.dask import MeshCluster

def rate(arrays):
    began = time.perf_counter()
    sums = joblib.Parallel(-1)(joblib.delayed(numpy.sum)(array) for array in arrays)
    took_s = time.perf_counter() - began
    assert sums == [array.size for array in arrays]
    return len(arrays) / took_s

with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client(), joblib.parallel_config(backend="dask"):
    cluster.wait_for_workers(2 * CPU_COUNT, timeout=300)
    rate([numpy.ones(10)] * 100)  # the workers import joblib and numpy
    print(json.dumps({
        "200 items that share 100 MB": rate([numpy.ones(12_500_000)] * 200),
        "200 items with 1 MB each": rate([numpy.ones(125_000) for _ in range(200)]),
    }))
"""


def rates(lan: Lan, tree: Path) -> dict[str, float]:
    """Return the items a second of each loop, with the gossamer in ``tree``."""
    with Turn(lan) as turn:
        turn.variables["PYTHONPATH"] = str(tree)
        start_machines(turn, lan)
        caller = turn.python(lan.hosts[0], "caller.py")
        output, _ = caller.communicate()
        if caller.returncode:
            raise RuntimeError("the caller has failed: see its output above")
        return dict(json.loads(output))


def main(release: str = RELEASE) -> None:
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True, check=False)
    has_packages = all(map(find_spec, ("distributed", "joblib", "numpy")))
    if archive.returncode or shutil.which("ip") is None or os.geteuid() != 0 or not has_packages:
        needs = f"Linux, root, iproute2, the commit {release}, the extra `dask`, joblib and numpy"
        show("dask_joblib", [], [f"not run: it needs {needs}"])
        return
    with (
        tempfile.TemporaryDirectory() as tree,
        tarfile.open(fileobj=BytesIO(archive.stdout)) as files,
        tempfile.TemporaryDirectory(prefix="gossamer-") as folder,
        Lan(3, Path(folder)) as lan,
    ):
        files.extractall(tree, filter="data")
        (lan.folder / "caller.py").write_text(CALLER)
        turns = [(rates(lan, ROOT), rates(lan, Path(tree))) for _ in range(ROUNDS)]
    lines = []
    for loop in turns[0][0]:
        released = median(theirs[loop] for _, theirs in turns)
        rounds = [ours[loop] for ours, _ in turns]
        lines.append(Line(loop, rounds, "/s", beside={release: released}, times={release: RATIO_MIN}))
    show("dask_joblib", lines, [f"medians of {ROUNDS} turns"])


if __name__ == "__main__":
    main(*(word for word in sys.argv[1:] if not word.startswith("-")))
