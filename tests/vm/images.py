"""The images of the pods. They are assembled on the host, since the machine is slow and reaches no registry."""

import hashlib
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

PAUSE = "registry.example/pause:v1"
SHOP = "registry.example/shop"
PROGRAMS = Path(__file__).parent / "programs"
UNUSED = ("./dev/*", "./wheels", "./var/lib", "./usr/sbin/*", "./usr/share", "debconf", "gconv", "perl*", "pip")


def pack_images(installed: Path, archive: Path) -> None:
    """Write the pause image and two releases of the shop. ``installed`` is the folder of ``.ci/install-vm``.

    The archive has the OCI layout. From that of ``docker save``, containerd would compress each layer first.
    """
    folder = archive.with_suffix("")
    (folder / "blobs/sha256").mkdir(parents=True)
    (folder / "app").mkdir()
    shutil.copy(PROGRAMS / "shop.py", folder / "app/worker.py")
    shutil.copy(PROGRAMS / "customer.py", folder / "app")

    def tar(*arguments: str | Path) -> bytes:
        return subprocess.check_output(["tar", "--create", "--mode=a+rX", *arguments], cwd=folder)

    def add_blob(kind: str, content: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        (folder / "blobs/sha256" / digest).write_bytes(content)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    def add_json(kind: str, **fields: Any) -> dict[str, Any]:
        return add_blob(f"{kind}.v1+json", json.dumps(fields).encode())

    def add_image(name: str, files: bytes, **settings: Any) -> dict[str, Any]:
        layer = add_blob("layer.v1.tar", files)
        root = {"type": "layers", "diff_ids": [layer["digest"]]}
        config = add_json("config", architecture="amd64", os="linux", config=settings, rootfs=root)
        manifest = add_json("manifest", schemaVersion=2, config=config, layers=[layer])
        return manifest | {"annotations": {"io.containerd.image.name": name}}

    pause = tar("-C", installed / "machine/usr/bin", "catatonit")
    images = [add_image(PAUSE, pause, Entrypoint=["/catatonit", "-P"])]

    excluded = [f"--exclude={pattern}" for pattern in UNUSED]
    shop = tar(*excluded, "app", "-C", installed / "base", ".", "-C", installed / "machine", "opt/gossamer")
    for release in ("v1", "v2"):
        variables = ["PATH=/opt/gossamer/bin:/usr/bin", "PYTHONPYCACHEPREFIX=/var/cache/bytecode", f"RELEASE={release}"]
        images.append(add_image(f"{SHOP}:{release}", shop, User="10001:10001", WorkingDir="/app", Env=variables))

    (folder / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": images}))
    (folder / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
    tar("--file", archive, "oci-layout", "index.json", "blobs")
    shutil.rmtree(folder)
