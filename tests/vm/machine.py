"""The machine that `.ci/install-vm` builds, under QEMU's software emulation. Its only connection is ssh from loopback.

While its CPU works, the machine's clock counts instructions, one for each nanosecond. So the timeouts of systemd,
Docker and gossamer meet a slow computer of constant speed, however slow the emulation is.
"""

from __future__ import annotations

import json
import shlex
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

USER = "anna"
ADDRESS = "10.0.2.15"
BOOT_S = 900  # of the host: only a machine that hangs takes that long
PATIENCE_S = 180  # of the machine
# Without random addresses, QEMU translates the code of a program once, and not for each process.
KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 quiet nokaslr norandmaps mitigations=off cryptomgr.notests"


class Machine:
    """Its changes to the disk and the output of its console are files in ``folder``."""

    def __init__(self, image: Path, folder: Path) -> None:
        self.image = image
        self.folder = folder
        self.qemu: subprocess.Popen[bytes] | None = None
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        command = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", image / "disk.img", "disk.qcow2"]
        subprocess.run(command, cwd=folder, check=True)

    def boot(self, second_disk: Path | None = None) -> None:
        options = f"""
            -nodefaults -display none -no-reboot -accel tcg -icount shift=0 -cpu Nehalem -m 4G
            -drive file=disk.qcow2,if=virtio -device virtio-rng-pci -serial file:console.log
            -nic user,model=virtio-net-pci,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{self.port}-:22
        """
        kernel = ["-kernel", self.image / "kernel", "-initrd", self.image / "initrd", "-append", KERNEL_OPTIONS]
        drive = ["-drive", f"file={second_disk},if=virtio,format=raw,readonly=on"] if second_disk else []
        self.qemu = subprocess.Popen(["qemu-system-x86_64", *options.split(), *drive, *kernel], cwd=self.folder)
        deadline = time.monotonic() + BOOT_S
        while self.attempt("true", user="root").returncode:
            is_booting = self.qemu.poll() is None and time.monotonic() < deadline
            assert is_booting, f"the machine has not booted: see {self.folder}/console.log"
            time.sleep(1)
        self.attempt("systemctl is-system-running --wait", user="root")

    def reboot(self) -> None:
        """Afterwards only root has logged in."""
        self.attempt("systemctl reboot", user="root")
        self.qemu.wait(BOOT_S)
        self.boot()

    def kill(self) -> None:
        """A power cut: what the machine's kernel has not sent to its disk is lost."""
        if self.qemu is not None:
            self.qemu.kill()
            self.qemu.wait()

    def start(self, script: str, *, user: str = USER, **options: Any) -> subprocess.Popen[str]:
        """Run a script in the user's login session, until its first command fails."""
        command = [*self._ssh(user), f"set -eo pipefail\n{script}"]
        return subprocess.Popen(
            command, cwd=self.folder, text=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, **options
        )

    def attempt(self, script: str, *, user: str = USER) -> subprocess.CompletedProcess[str]:
        process = self.start(script, user=user, stderr=subprocess.PIPE)
        output, errors = process.communicate()
        print(f"{time.strftime('%X')} {user}$ {script}\n{output[-4000:]}{errors[-4000:]}", flush=True)
        return subprocess.CompletedProcess(script, process.returncode, output, errors)

    def run(self, script: str, *, user: str = USER) -> str:
        done = self.attempt(script, user=user)
        assert done.returncode == 0, f"{script}\n{done.stderr}"
        return done.stdout.strip()

    def ask(self, command: str, *, user: str = USER) -> Any:
        return json.loads(self.run(f"{command} --json", user=user))

    def wait_until(self, condition: str, *, user: str = USER) -> None:
        self.run(f"until {condition}; do test $SECONDS -lt {PATIENCE_S}; sleep 2; done", user=user)

    def write(self, path: str, text: str, *, user: str = USER) -> None:
        self.run(f"printf %s {shlex.quote(text)} | install -D -m 644 /dev/stdin {shlex.quote(path)}", user=user)

    def forward(self, *, to_host: int, to_machine: int) -> None:
        """Let a port on each side's loopback lead to the same port on the other side."""
        ports = [f"-R127.0.0.1:{to_host}:127.0.0.1:{to_host}", f"-L127.0.0.1:{to_machine}:127.0.0.1:{to_machine}"]
        subprocess.run([*self._ssh("root"), "-O", "forward", *ports], cwd=self.folder, check=True)

    def log_out(self) -> None:
        subprocess.run([*self._ssh(USER), "-O", "exit"], cwd=self.folder, check=True)

    def _ssh(self, user: str) -> list[str]:
        options = f"""
            BatchMode=yes IdentityAgent=none StrictHostKeyChecking=no UserKnownHostsFile=/dev/null LogLevel=error
            ConnectTimeout=20 ControlMaster=auto ControlPath=%r.sock ControlPersist=yes Port={self.port} User={user}
        """
        flags = [f"-o{option}" for option in options.split()]
        return ["ssh", "-F", "none", "-i", str(self.image / "key"), *flags, "127.0.0.1"]
