"""A switch keeps two machines apart, and an item on one needs the other's data.

Right: a warning names both."""

import atexit
import logging
import os
import subprocess
import sys
import time
from pathlib import Path

from gossamer.dask import MeshCluster

if sys.argv[1:] != ["--in-namespace"]:  # it changes addresses and routes
    os.execlp("unshare", "unshare", "--net", sys.executable, __file__, "--in-namespace")
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

os.environ |= {"HOME": os.getcwd(), "XDG_STATE_HOME": os.path.abspath("state")}
Path("mesh.secret").write_text(os.urandom(16).hex())
processes = []
warnings = []
handler = logging.Handler()
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer.dask").addHandler(handler)


def start_machine(folder, name="tower", prefix=(), **variables):
    """It has one core, and so one worker."""
    command = [*prefix, "taskset", "-c", str(min(os.sched_getaffinity(0))), sys.executable, "-m", "gossamer"]
    command += ["run", "gossamer.dask", name, "--secret-file", "mesh.secret", "--data", folder]
    log = Path(f"{folder}.log")
    with log.open("w") as file:
        processes.append(subprocess.Popen(command, env=os.environ | variables, stdout=file, stderr=file))
    while "ready:" not in log.read_text():
        assert processes[-1].poll() is None, log.read_text()
        time.sleep(0.1)


@atexit.register
def stop_processes():
    for process in processes:
        process.kill()


def finish(problem=None):
    stop_processes()
    if problem:
        print(problem, file=sys.__stderr__, flush=True)
    os._exit(1 if problem else 0)


def sh(script, prefix=()):
    subprocess.run([*prefix, "sh", "-ec", script], check=True)


def new_host(link, address):
    """Make a network namespace at the other end of ``link``, and return the prefix of its commands."""
    holder = subprocess.Popen(["unshare", "-n", "sleep", "900"])
    processes.append(holder)
    while os.readlink(f"/proc/{holder.pid}/ns/net") == os.readlink("/proc/self/ns/net"):
        time.sleep(0.05)
    prefix = ["nsenter", "-n", "-t", str(holder.pid)]
    sh(f"ip link add {link} type veth peer name eth0 netns {holder.pid}; ip link set {link} up")
    sh(f"ip link set lo up; ip addr add {address} dev eth0; ip link set eth0 up", prefix)
    return prefix


sh("ip link add br0 type bridge forward_delay 0 mcast_snooping 0")
sh("ip addr add 192.168.1.10/24 dev br0; ip link set br0 up")
for name, address in [("attic", "192.168.1.20"), ("cellar", "192.168.1.30")]:
    host = new_host(name, f"{address}/24")
    sh(f"ip link set {name} master br0; ip link set {name} type bridge_slave isolated on")
    start_machine(name, name, host)
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    client.wait_for_workers(2)
    data = client.submit(abs, -3, workers=["192.168.1.20"])
    future = client.submit(str, data, workers=["192.168.1.30"])
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        if any("attic" in text and "cellar" in text for text in warnings):
            finish()
        time.sleep(0.2)
    finish(f"the item waits, and no warning names the machines: {warnings}")
