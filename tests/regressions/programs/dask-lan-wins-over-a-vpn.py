"""The caller's default route is a VPN. The machine is on its LAN, and has Docker's bridge.

Right: the cluster starts on the LAN."""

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


new_host("tun0", "10.8.0.1/24")
tower = new_host("wlan0", "192.168.1.20/24")
sh("ip addr add 192.168.1.10/24 dev wlan0; ip addr add 10.8.0.6/24 dev tun0; ip route add default via 10.8.0.1")
sh("ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up", tower)
sh("ip link add veth1 type veth peer name veth2; ip link set veth1 master docker0 up; ip link set veth2 up", tower)
start_machine("tower", prefix=tower)
try:
    with MeshCluster(secret_file="mesh.secret") as cluster, cluster.get_client() as client:
        assert client.submit(abs, -1).result() == 1
except RuntimeError as error:
    finish(" ".join(str(error).split()))
finish()
