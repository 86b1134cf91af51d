"""The caller has another address for six seconds, and gets its own back. Its worker keeps its scattered data."""

import atexit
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


tower = new_host("wlan0", "192.168.1.20/24")
sh("ip addr add 192.168.1.10/24 dev wlan0")
start_machine("tower", prefix=tower)
with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
    data = client.scatter(b"abc")
    before = client.submit(os.getpid, pure=False).result()
    sh("ip addr del 192.168.1.10/24 dev wlan0; ip addr add 192.168.1.11/24 dev wlan0; sleep 6")
    sh("ip addr del 192.168.1.11/24 dev wlan0; ip addr add 192.168.1.10/24 dev wlan0; sleep 8")
    assert client.submit(len, data).result(100) == 3
    assert client.submit(os.getpid, pure=False).result() == before
finish()
