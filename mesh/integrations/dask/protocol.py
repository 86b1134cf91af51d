"""The requests between the caller of a cluster and a machine.

    START    to the machine  an ``Order``. Returns a ``Status``. It is repeated, and idempotent.
    ADMIT    to the caller   the address of the machine's probe. Returns the ``Admission`` if that can be reached.
    SOURCES  to the caller   streams the archive of the caller's modules.
    OUTPUT   to the caller   lines that the workers have printed.
    FLUSH    to the machine  the id of a cluster. Sends its output so far, and returns a ``Status``.
    DESCRIBE to the machine  returns its ``Description``.

The machine fetches the credentials with a request of its own, so that each side checks the role of the other.
"""

import sys
from importlib.metadata import PackageNotFoundError, version

from msgspec import Struct

from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.dask.budget import WorkerSize

AGENT_TYPE = "gossamer.dask"

# A name with three parts would look like a capability, which gateways and the page can call.
START = "mesh/dask-start"
ADMIT = "mesh/dask-admit"
SOURCES = "mesh/dask-sources"
OUTPUT = "mesh/dask-output"
FLUSH = "mesh/dask-flush"
DESCRIBE = "mesh/dask-describe"

_WITHOUT_DASK = "without distributed"
DESCRIBE_S = 10.0  # the first answer waits for an import of Dask
NO_MACHINE = "no machine offers Dask workers: start `gossamer run gossamer.dask --paired` on each"


class Order(Struct, frozen=True):
    """Asks for the workers of one cluster."""

    cluster_id: str
    versions: str
    host: str
    probe_port: int
    scheduler_port: int
    size: WorkerSize = WorkerSize()


class Credentials(Struct, frozen=True):
    """The self-signed certificate that all processes of one cluster share, and its private key, as PEM."""

    certificate: str
    key: str

    def security_options(self) -> dict[str, str | bool]:
        """Return the arguments of Dask's ``Security``."""
        options: dict[str, str | bool] = {"require_encryption": True, "tls_ca_file": self.certificate}
        for role in ("client", "scheduler", "worker"):
            options[f"tls_{role}_cert"] = self.certificate
            options[f"tls_{role}_key"] = self.key
        return options


class Admission(Struct, frozen=True):
    """What only the machines that work for a cluster get."""

    credentials: Credentials
    settings: list[bytes]  # see ``settings.pack``
    ignore_versions: list[str]


class Status(Struct, frozen=True):
    """A machine's part in one cluster."""

    problem: str = ""  # why the machine is left out
    working_folder: str = ""
    has_files: bool = False  # in that folder


class ClusterShare(Struct, frozen=True):
    """The workers that a machine runs for one cluster. It has none while they start."""

    caller: str
    workers: int = 0
    threads_per_worker: int = 0
    memory_limit_bytes: int = 0  # 0 for no limit


class Description(Struct, frozen=True):
    """What a machine offers to each cluster, and what it runs. None means unknown."""

    versions: str = ""
    python: str | None = None
    dask: str | None = None
    cores: int | None = None
    memory_bytes: int | None = None
    resources: dict[str, float] = {}
    clusters: list[ClusterShare] = []
    problem: str = ""  # why it can work for no cluster


def python_version() -> str:
    return f"{sys.version_info.major}.{sys.version_info.minor}"


def dask_version() -> str | None:
    try:
        return version("distributed")
    except PackageNotFoundError:
        return None


def installed_versions() -> str:
    """Describe what must be equal on all machines, since functions travel as bytecode and Dask's protocol changes."""
    if dask := dask_version():
        return f"Python {python_version()} and distributed {dask}"
    return f"Python {python_version()} {_WITHOUT_DASK}"


def explain_mismatch(of_machine: str, of_caller: str) -> str:
    """Return why a machine cannot work for a caller, each given by its ``installed_versions``, or else ""."""
    if of_caller.endswith(_WITHOUT_DASK):
        return f"it has {of_machine}, and Dask is not installed here: pip install '.[dask]' in the gossamer checkout"
    return "" if of_machine == of_caller else f"it has {of_machine}: install {of_caller} there"


def require_closed_mesh(context: Context) -> None:
    """Raise ``RuntimeError`` if anyone can join the mesh. On loopback, that includes the other users of a machine."""
    if context.rights.trust is None and context.node._secret is None:
        raise RuntimeError(
            "Dask runs the code of other members, so the mesh needs a secret or invitations: see `gossamer pair`"
        )
