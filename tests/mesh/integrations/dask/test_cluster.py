"""``MeshCluster`` on three network namespaces. Most tests share one machine with one core, and one cluster."""

import json
import os
import re
import shutil
import signal
from importlib.util import find_spec

import pytest

from tests.lan.lan import lan_of
from tests.mesh.integrations.dask.lab import (
    Lab,
    block_dask_ports,
    cluster_folders,
    cut_power,
    inside,
    open_dask_ports,
    processes_on,
    until,
    write_files,
)
from tests.test_docs import blocks

pytestmark = [
    pytest.mark.lan,
    pytest.mark.posix,
    pytest.mark.skipif(find_spec("distributed") is None, reason="needs gossamer[dask]"),
]


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """The callers' host ``desk`` is paired with the machine on ``first``."""
    with lan_of(3, tmp_path_factory.mktemp("lab")) as lan, Lab(lan) as lab:
        desk = lab.gossamer(lab.desk, "up", "desk", *lab.secret, logs_stdout=True)
        lab.node = lab.machine(lab.first)
        desk.wait_for_text("alive: h1")
        yield lab


@pytest.fixture(scope="module")
def ann(shared):
    caller = shared.caller("ann")
    assert caller.evaluate("[*client.nthreads().values()]") == [1]
    return caller


@pytest.fixture
def lab(shared):
    folders = cluster_folders(shared.first)
    with Lab(shared.lan) as lab:
        yield lab
    until(lambda: not processes_on(lab.spare) and cluster_folders(lab.first) <= folders)


def workers_on(host):
    return f"[address for address in client.nthreads() if '//{host.address}:' in address]"


def hold(caller, folder, host):
    """Start the item ``held``, which has a subprocess, and runs until the test releases it."""
    workers = workers_on(host)
    caller.evaluate(f"(held := client.submit(items.hold, '{folder}', workers={workers}, allow_other_workers=True))")
    until((folder / f"held-on-{host.name}").exists)


# Code and output


def test_two_users_run_their_own_code_and_have_their_own_keys(ann, lab):
    bob = lab.caller("bob", name="bob")
    for caller, user in [(bob, "bob"), (ann, "ann")]:
        name, file = caller.evaluate("run(items.owner)")
        assert name == user
        assert file.startswith(str(lab.first.data))

    address = ann.evaluate("cluster.scheduler_address")
    refusal = bob.evaluate(f"outcome(distributed.Client, '{address}', security=cluster.security, timeout=5)")
    assert "certificate" in refusal.lower()

    bob.send("[run(print, 'last words'), sys.exit()]")
    assert bob.wait() == 0
    assert bob.said() == "[h1] last words\n"


def test_what_the_last_items_write_is_not_lost(shared, lab):
    before = cluster_folders(lab.first)
    caller = lab.caller("fred")
    caller.evaluate("run(lambda: items.Path(items.__file__).with_name('beside.txt').write_text('7'))")
    caller.send("[run(items.Path('result.txt').write_text, '42'), run(print, 'no newline', end=''), sys.exit()]")
    assert caller.wait() == 0
    shared.node.wait_for_text("have left files")
    until(lambda: len(cluster_folders(lab.first) - before) == 1)

    (kept,) = cluster_folders(lab.first) - before
    lab.callback(shutil.rmtree, kept)
    assert {file.name: file.read_text() for file in kept.iterdir()} == {"result.txt": "42", "beside.txt": "7"}
    assert f"files on h1 in {kept}:" in caller.said()
    assert "[h1] no newline\n" in caller.said()


def test_output_arrives_escaped_and_with_the_name_of_its_machine(ann):
    ann.evaluate(r"run(print, 'grüße\x1b[2J')")
    ann.wait_for_text("[h1] grüße\\x1b[2J\n")


def test_an_item_whose_package_is_missing_fails_with_the_cause_and_spares_its_worker(ann, tmp_path):
    write_files(tmp_path, {"absent.py": "def double(number): return 2 * number"})
    worker = ann.evaluate("run(os.getpid)")
    ann.evaluate(f"sys.path.append('{tmp_path}')")
    ann.evaluate("(futures := [*client.map(__import__('absent').double, range(20)), client.submit(items.square, 5)])")
    *failed, healthy = ann.evaluate("[outcome(future.result) for future in futures]")
    (error,) = set(failed)
    assert re.match("RuntimeError: h1 .*No module named 'absent'; install", error)
    assert healthy == 25
    assert ann.evaluate("run(os.getpid)") == worker

    ann.evaluate(f"run(lambda: sys.path.append('{tmp_path}'))")
    assert ann.evaluate("run(__import__('absent').double, 4)") == 8


@pytest.mark.skipif(find_spec("joblib") is None, reason="needs joblib")
def test_joblib_raises_an_error_from_outside_the_function(ann, lab, tmp_path):
    lab.machine(lab.spare)  # with one worker, joblib runs items in the caller
    ann.evaluate("client.wait_for_workers(2)")
    write_files(tmp_path, {"lacking.py": "def double(number): return 2 * number"})
    ann.evaluate(f"sys.path.append('{tmp_path}')")
    ann.evaluate("bool(backend := __import__('joblib').parallel_config(backend='dask'))")
    lab.callback(ann.evaluate, "backend.unregister()")
    parallel = "outcome(__import__('joblib').Parallel(2), [({}, [-4], dict())])"
    assert "No module named 'lacking'" in ann.evaluate(parallel.format("__import__('lacking').double"))
    assert ann.evaluate(parallel.format("abs")) == [4]


@pytest.mark.skipif(find_spec("numpy") is None, reason="needs numpy")
def test_an_array_in_an_item_arrives_whole_and_writable(ann):
    array = "__import__('numpy').ones(100_000)"
    assert ann.evaluate(f"run(lambda array: [array.sum(), array.flags.writeable], {array})") == [100_000, True]


def test_workers_get_the_settings_of_the_caller_except_paths_and_tls(ann):
    def setting(name):
        return ann.evaluate(f"run(lambda: repr(dask.config.get('{name}')))")

    assert setting("lab.shape") == "(2, 3)"
    assert ann.evaluate("run(lambda: distributed.get_worker().memory_manager.memory_target_fraction)") == 0.5
    assert setting("temporary-directory") == "None"
    assert setting("distributed.comm.tls.worker.key") == "None"


@pytest.mark.parametrize("option", ["n_workers", "resources", "dashboard_address"])
def test_an_option_of_a_local_cluster_is_refused_with_the_remedy(ann, option):
    remedy = f"TypeError: .*threads_per_worker, memory_limit.*remove {option}.*--set dask.cores_max"
    assert re.match(remedy, ann.evaluate(f"outcome(MeshCluster, {option}=2)"))


def test_scaling_is_refused_with_the_remedy(ann):
    for call in ("cluster.scale, 4", "cluster.adapt"):
        assert re.match("NotImplementedError: .*gossamer run gossamer.dask", ann.evaluate(f"outcome({call})"))


def test_the_example_of_the_manual_runs_in_a_jupyter_kernel(lab, tmp_path):
    if find_spec("ipykernel") is None:
        pytest.skip("needs ipykernel")
    example = next(text for kind, text in blocks("docs/integrations/dask.md") if kind == "python")
    cells = [
        example,
        "import helper\ncluster = MeshCluster()\nclient = cluster.get_client()\ncluster",
        "print(client.submit(lambda: helper.greet(square(7))).result())\nclient.shutdown()",
    ]
    notebook = """
        import sys
        from jupyter_client.manager import run_kernel
        with run_kernel(startup_timeout=120) as kernel:
            for cell in sys.argv[1:]:
                assert kernel.execute_interactive(cell)["content"]["status"] == "ok"
    """
    write_files(tmp_path, {"cells.py": notebook, "helper.py": "def greet(number): return f'hello {number}'"})
    jupyter = lab.python(lab.desk, "cells.py", *cells, cwd=tmp_path)
    printed = jupyter.stdout.read()
    assert jupyter.wait() == 0
    assert "328350" in printed
    assert "hello 49" in printed


CELLS = """
import json, sys
from jupyter_client.manager import run_kernel

with run_kernel(startup_timeout=120) as kernel:
    for cell in sys.argv[1:]:
        # The hook gets only the messages that the kernel has assigned to this cell.
        texts = []
        reply = kernel.execute_interactive(cell, output_hook=lambda sent: texts.append(sent["content"].get("text", "")))
        assert reply["content"]["status"] == "ok", reply
        print(json.dumps("".join(texts)))
"""


@pytest.mark.parametrize("option", ["", "--full"])
def test_autoreload_stops_new_items_but_not_the_cell_that_runs_during_the_edit(lab, tmp_path, option):
    if find_spec("ipykernel") is None:
        pytest.skip("needs ipykernel")
    cells = [
        f"%load_ext autoreload\n%autoreload 2 {option}\nimport os, pathlib, rates\nfile = pathlib.Path('rates.py')",
        "from gossamer.dask import MeshCluster\ncluster = MeshCluster()\nclient = cluster.get_client()",
        "file.write_text('def tax(): return 19')\nos.utime(file, (2e9, 2e9))\n"
        "print(rates.tax(), client.submit(rates.tax, pure=False).result())",
        "print(rates.tax(), client.submit(rates.tax, pure=False).exception())",
        "client.close()\ncluster.close()\ncluster = MeshCluster()\nclient = cluster.get_client()",
        "print(client.submit(rates.tax).result())\nclient.shutdown()",
    ]
    write_files(tmp_path, {"cells.py": CELLS, "rates.py": "def tax(): return 7"})
    jupyter = lab.python(lab.desk, "cells.py", *cells, cwd=tmp_path)
    _, _, during, after, _, anew = map(json.loads, jupyter.stdout)
    assert jupyter.wait() == 0
    assert during == "7 7\n"
    assert after.startswith("19 rates.py was changed and loaded")
    assert anew.startswith("19\n")


def test_workers_never_run_earlier_code_than_the_caller(lab):
    caller = lab.caller("rita")
    folder = lab.desk.data / "rita"
    reload = "bool(__import__('importlib').reload(items))"
    caller.evaluate(reload)
    assert caller.evaluate("run(items.square, 3)") == 9

    with (folder / "items.py").open("a") as file:
        file.write("def square(number): return 'edited'")
    assert caller.evaluate("[items.square(3), run(items.square, 3)]") == [9, 9]

    caller.evaluate(reload)
    refusal = "RuntimeError: items.py was changed and loaded after this cluster had started"
    assert caller.evaluate("run(items.square, 3)").startswith(refusal)
    assert caller.evaluate("outcome(dask.delayed(items.square)(3).compute)").startswith(refusal)
    assert caller.evaluate("outcome(client.run, items.square, 3)").startswith(refusal)

    caller.evaluate(f"client.upload_file('{folder}/items.py')")
    assert caller.evaluate("run(items.square, 3)") == "edited"

    write_files(folder, {"settings/user.py": "NAME = 'another'"})
    assert caller.evaluate("items.owner()[0]") == "another"  # its first import
    assert caller.evaluate("run(items.owner)").startswith("RuntimeError: settings/user.py was changed")


def test_a_notebook_shows_output_and_warnings_under_the_running_cell(lab, tmp_path):
    if find_spec("ipykernel") is None:
        pytest.skip("needs ipykernel")
    start = "from gossamer.dask import MeshCluster\ncluster = MeshCluster()\nclient = cluster.get_client()"
    # A close waits for the last output.
    leave_file = "client.submit(lambda: [print('hello'), open('left', 'w').close()]).result()"
    cells = [start, "first = cluster", start, f"{leave_file}\nclient.close()\ncluster.close()", "first.close()", start]
    write_files(tmp_path, {"cells.py": CELLS})
    before = cluster_folders(lab.first)
    jupyter = lab.python(lab.desk, "cells.py", *cells, cwd=tmp_path)
    printed = [*map(json.loads, jupyter.stdout)]
    assert jupyter.wait() == 0
    for file in (lab.first.data / "tmp").glob("*/left"):
        lab.callback(shutil.rmtree, *{file.parent} - before)

    def cells_with(text):
        return [number for number, output in enumerate(printed) if text in output]

    assert cells_with("[h1] hello") == cells_with("items have left files") == [3]
    assert cells_with("an earlier MeshCluster is still open") == [2]


def test_an_error_that_depends_on_the_machine_names_it_and_keeps_its_class_and_text(ann, lab):
    (lab.desk.data / "only-here.csv").touch()
    ann.evaluate("(error := client.submit(open, 'only-here.csv').exception())")
    assert ann.evaluate("[type(error) is FileNotFoundError, str(error)]") == [
        True,
        "[Errno 2] No such file or directory: 'only-here.csv'",
    ]
    (note,) = ann.evaluate("error.__notes__")
    assert re.match(rf"Raised on h1 \({lab.first.address}\).*shared storage", note)
    assert ann.evaluate("hasattr(client.submit(int, 'x').exception(), '__notes__')") is False


def test_a_swarm_runs_a_copy_of_the_scenario_on_other_machines(lab, tmp_path):
    scenario = """
        from gossamer.sim import scenario
        from helper import LEDGER
        from shop.rules import is_fine

        @scenario
        def orders(world):
            with open(LEDGER, "a") as ledger:
                print(__file__, file=ledger)
            assert is_fine(world.seed.value)
    """
    files = {
        "checks/orders.py": scenario,
        "checks/helper.py": f"LEDGER = '{tmp_path}/ledger'",
        "shop/rules.py": "def is_fine(seed): return seed != 1",
    }
    write_files(tmp_path, files)
    command = ["sim", "swarm", "checks/orders.py", "--seeds", "2", "--keep-going", "--check", "0", "--json"]
    swarm = lab.gossamer(lab.desk, *command, "--dask", "mesh", cwd=tmp_path)
    report = json.load(swarm.stdout)
    assert (swarm.wait(), swarm.said()) == (1, "")
    places = (tmp_path / "ledger").read_text().split()
    assert [place.startswith(str(lab.first.data)) for place in places] == [True, True]

    local = json.load(lab.gossamer(lab.desk, *command, "--jobs", "1", cwd=tmp_path).stdout)
    assert [result["seed"] for result in report["broken"]] == [1]
    assert report["broken"] == local["broken"]


# Processes


@pytest.mark.parametrize("name", ["SIGINT", "SIGKILL"])
def test_no_process_and_no_file_outlives_its_caller(shared, lab, tmp_path, name):
    def leftovers():
        return processes_on(lab.first) | cluster_folders(lab.first)

    before = leftovers()
    caller = lab.caller("carl")
    hold(caller, tmp_path, lab.first)
    assert leftovers() - before
    caller.send("held.result()")
    caller.send_signal(signal.Signals[name])
    caller.wait()
    until(lambda: leftovers() <= before)
    assert shared.node.poll() is None


def test_a_segfault_fails_only_its_item(ann):
    """The only worker has both items each time that it crashes."""
    outcomes = "[outcome(future.result) for future in futures]"
    ann.evaluate("(futures := [client.submit(items.square, None, priority=1), client.submit(items.square, 3)])")
    crashed, healthy = ann.evaluate(outcomes)
    assert crashed.startswith("KilledWorker")
    assert healthy == 9
    ann.wait_for_text("[h1] Fatal Python error: Segmentation fault")


def test_a_restart_returns_after_workers_have_crashed_at_their_start(ann):
    """The nanny polls slowly here, so each worker crashes before the nanny has seen it start."""
    set_interval = "client.run(lambda dask_worker: setattr(dask_worker.process, '_init_msg_interval', {}), nanny=True)"
    ann.evaluate(set_interval.format(3))
    assert ann.evaluate("outcome(client.submit(items.square, None, pure=False).result)").startswith("KilledWorker")
    assert ann.evaluate("run(items.square, 5)") == 25
    ann.evaluate("client.restart()")
    ann.evaluate(set_interval.format(0.05))
    assert ann.evaluate("run(items.square, 7)") == 49


def test_a_restart_ends_the_subprocesses_of_items(shared, ann):
    pid = ann.evaluate("run(lambda: items.subprocess.Popen(['sleep', '1000'], start_new_session=True).pid)")
    assert pid in processes_on(shared.first)
    ann.evaluate("client.restart()")
    until(lambda: pid not in processes_on(shared.first))
    assert ann.evaluate("run(items.square, 6)") == 36


def test_a_worker_that_closes_itself_is_replaced(shared, ann):
    before = ann.evaluate("run(os.getpid)")
    ann.evaluate("outcome(client.run, lambda dask_worker: dask_worker.loop.add_callback(dask_worker.close))")
    until(lambda: before not in processes_on(shared.first))
    assert ann.evaluate("run(items.square, 4)") == 16


def test_a_caller_that_the_mesh_reports_as_down_keeps_its_workers_and_data(shared, lab):
    caller = lab.caller("dora", name="dora")
    caller.evaluate("(data := client.scatter(12))")
    caller.send_signal(signal.SIGSTOP)
    shared.node.wait_for_text("down: dora")
    caller.send_signal(signal.SIGCONT)
    assert caller.evaluate("run(items.square, data)") == 144
    assert "loop.held" not in caller.said()


@pytest.mark.parametrize("ending", ["SIGTERM", "SIGKILL", "power cut"])
def test_a_job_uses_a_machine_that_joins_and_survives_its_end(ann, lab, tmp_path, ending):
    cores = min(2, len(os.sched_getaffinity(0))) if ending == "SIGTERM" else 1
    folders = cluster_folders(lab.spare)
    node = lab.machine(lab.spare, cores=cores)
    until(lambda: len(ann.evaluate(workers_on(lab.spare))) == cores)
    hold(ann, tmp_path, lab.spare)

    if ending == "power cut":
        cut_power(lab.spare)
    else:
        node.send_signal(signal.Signals[ending])
        until(lambda: cluster_folders(lab.spare) == folders)
    until(lambda: not processes_on(lab.spare))
    (tmp_path / "released").touch()
    assert ann.evaluate("held.result()") == "h1"
    assert "Traceback" not in node.said()


@pytest.mark.skipif(not shutil.which("nft"), reason="needs nftables")
def test_an_unfit_machine_is_named_with_the_remedy_and_asked_again(ann, lab, tmp_path):
    write_files(tmp_path, {"distributed-1.0.dist-info/METADATA": "Name: distributed\nVersion: 1.0\n"})
    for host in (lab.desk, lab.spare):
        lab.callback(open_dask_ports, host)
        block_dask_ports(host)
    lab.machine(lab.spare, PYTHONPATH=os.pathsep.join([str(tmp_path), os.environ.get("PYTHONPATH", "")]))

    ann.wait_for_text("and distributed 1.0: install Python 3.")
    shutil.rmtree(tmp_path / "distributed-1.0.dist-info")
    remedy = "allow incoming TCP ports 17500-17999"
    ann.wait_for_text(f"h2 is left out: it cannot connect to {lab.desk.address}: {remedy} on this machine")
    open_dask_ports(lab.desk)
    ann.wait_for_text(f"h2 is left out: it accepts no connection at {lab.spare.address}: {remedy} there")
    assert not ann.evaluate(workers_on(lab.spare))
    open_dask_ports(lab.spare)
    until(lambda: ann.evaluate(workers_on(lab.spare)))


def test_an_item_runs_on_the_machine_that_it_names_and_says_what_it_waits_for(ann, lab):
    home = "lambda: items.Path.home().name"
    assert ann.evaluate(f"run({home}, workers=['h1'])") == "h1"
    ann.evaluate(f"(named := client.submit({home}, workers='my-attic', resources=dict(GPU=1), pure=False))")
    ann.evaluate(f"(mistyped := client.submit({home}, resources=dict(gpu=1), pure=False))")
    ann.wait_for_text("items wait for a worker on my-attic with GPU=1. The cluster has h1\n")

    lab.machine(lab.spare, *lab.secret, "--set", "dask.resources=GPU=1", name="my-attic")
    assert ann.evaluate("named.result()") == "h2"
    assert ann.evaluate(f"[run({home}, workers=[name]) for name in ['h1', 'my-attic'] * 3]") == ["h1", "h2"] * 3
    ann.wait_for_text("items wait for a worker with gpu=1. The cluster has h1, my-attic (GPU=1)\n")
    ann.evaluate("client.cancel(mistyped)")
    assert ann.said().count("on my-attic with") == 1


def test_a_job_says_that_its_last_machine_is_gone_and_continues_when_it_returns(lab):
    own_mesh = [*lab.secret, "--mesh", "alone", "--data", "alone"]
    node = lab.machine(lab.spare, *own_mesh)
    caller = lab.caller("lena", secret_file=str(lab.lan.secret_file), mesh="alone")
    assert caller.evaluate("run(items.square, 2)") == 4
    node.terminate()
    node.wait()
    caller.evaluate("(futures := client.map(items.square, range(10)))")
    caller.wait_for_text("items wait for a machine, since the cluster has no workers left")
    lab.machine(lab.spare, *own_mesh)
    assert caller.evaluate("sum(client.gather(futures))") == 285


# Security

# Prints whether each listener sends Dask's greeting to a TLS client, which has the certificate in a file or none.
GREETINGS = """
import json, socket, ssl, sys

def greets(address, certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(certificate)
    try:
        with context.wrap_socket(socket.create_connection(address.split(":"))) as connection:
            return bool(connection.recv(1))
    except OSError:
        return False

print(json.dumps([[greets(address, sys.argv[1]), greets(address, None)] for address in sys.argv[2:]]))
"""


def test_the_lan_reaches_no_http_port_and_no_port_without_the_certificate(ann, lab, tmp_path):
    assert ann.evaluate("cluster.dashboard_link").startswith("http://127.0.0.1:")
    listeners = [line.split()[3] for host in (lab.desk, lab.first) for line in inside(host, "ss", "-Hltn").splitlines()]
    of_nodes = re.compile(r".*:1747\d")
    exposed = {address for address in listeners if not (address.startswith("127.") or of_nodes.fullmatch(address))}
    pairs = ann.evaluate("[(worker.address, worker.nanny) for worker in cluster.scheduler.workers.values()]")
    of_dask = {f"{lab.desk.address}:17520", *(url.removeprefix("tls://") for pair in pairs for url in pair)}
    probe = f"{lab.desk.address}:17500"
    assert exposed == {probe, *of_dask}
    assert all(17500 <= int(address.rpartition(":")[2]) <= 17999 for address in exposed)

    (tmp_path / "pem").write_text(ann.evaluate("cluster.security.tls_client_cert + cluster.security.tls_client_key"))
    greetings = lab.python(lab.spare, "-c", GREETINGS, tmp_path / "pem", *of_dask)
    assert json.load(greetings.stdout) == [[True, False]] * 3


def test_with_invitations_both_sides_need_the_role_admin(lab, tmp_path):
    def admin(*arguments):
        return json.load(lab.gossamer(lab.desk, *arguments, "--key", tmp_path / "admin.key", "--json").stdout)

    def machine(name, role):
        return lab.machine(lab.spare, "--invite", admin("invite", name, "--role", role), "--data", name, name=name)

    def caller(name, role):
        return lab.caller(name, invite=admin("invite", name, "--role", role))

    admin("admin", "create", "--mesh", "office")
    nodes = {machine("strong", "admin").pid, machine("weak", "writer").pid}

    writer = caller("walt", "writer")
    assert writer.wait() == 1
    assert re.search(r"RuntimeError: no machine.*may not start Dask workers.*role admin", writer.said(), re.S)
    assert processes_on(lab.spare) == nodes

    boss = caller("boss", "admin")
    assert boss.evaluate("run(lambda: distributed.get_worker().name)").startswith("strong-")
    boss.wait_for_text("weak is left out")
    assert "role admin" in boss.said()
    assert boss.evaluate("len(client.nthreads())") == 1


@pytest.mark.parametrize("revoked", ["caller", "machine", "machine that has left"])
def test_a_revocation_ends_the_cluster(lab, tmp_path, revoked):
    def admin(*arguments):
        return json.load(lab.gossamer(lab.desk, *arguments, "--key", tmp_path / "admin.key", "--json").stdout)

    def invite(name):
        return admin("invite", name, "--role", "admin")

    admin("admin", "create", "--mesh", tmp_path.name)
    keeper = ["up", "office", "--invite", invite("office"), "--data", tmp_path / "office"]
    lab.gossamer(lab.desk, *keeper, logs_stdout=True).wait_for_text("ready: ")
    node = lab.machine(lab.spare, "--invite", invite("attic"), "--data", tmp_path / "attic", name="attic")
    caller = lab.caller("student", invite=invite("student"))
    hold(caller, tmp_path, lab.spare)
    if revoked == "machine that has left":
        node.terminate()
        node.wait()
    if revoked == "caller":
        caller.send_signal(signal.SIGSTOP)  # the machine must not need its help
    else:
        caller.send("outcome(client.gather, [held])")

    name = "student" if revoked == "caller" else "attic"
    assert lab.gossamer(lab.desk, "revoke", name, "--key", tmp_path / "admin.key", "--data", keeper[-1]).wait() == 0
    until(lambda: processes_on(lab.spare) <= {node.pid})
    if revoked == "caller":
        assert node.poll() is None
        return
    error = "RuntimeError: the cluster is closed, because attic was revoked and has its key: start a new cluster"
    assert json.loads(caller.stdout.readline()) == error
    until(lambda: caller.evaluate("[cluster.status.name, client.status]") == ["closed", "closed"])
    assert caller.evaluate("outcome(held.result)") == error
    assert f"pid={caller.pid}," not in "".join(re.findall(r":17\d{3} .*", inside(lab.desk, "ss", "-Hltnp")))
    caller.stdin.close()
    assert caller.wait() == 0
    assert "Traceback" not in caller.said()


# Posts JSON to a URL, with a token if one follows, and prints the answer even if it is an error.
POST = """
import sys, urllib.error, urllib.request
headers = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}
headers |= {"Authorization": f"Bearer {token}" for token in sys.argv[3:]}
try:
    answer = urllib.request.urlopen(urllib.request.Request(sys.argv[1], sys.argv[2].encode(), headers))
except urllib.error.HTTPError as error:
    answer = error
print(answer.read().decode())
"""


def test_a_gateway_and_the_page_cannot_start_workers(lab):
    def post(place, *token, **fields):
        url = f"http://127.0.0.1:{place}"
        return lab.python(lab.spare, "-c", POST, url, json.dumps(fields), *token, no_proxy="*").stdout.read()

    servers = ["--web", "127.0.0.1:8080", "--web-write", "--mcp", "127.0.0.1:8090"]
    lab.machine(lab.spare, *lab.secret, "--mesh", "served", "--data", "served", *servers)
    order = {"cluster_id": "a", "versions": "none", "host": "127.0.0.1", "probe_port": 17500, "scheduler_port": 17520}
    command = lab.gossamer(lab.spare, "request", "h2", "mesh/dask-start", json.dumps(order), "--data", "served")
    assert "install none there" in command.stdout.read(), "the machine's own user reaches the handler"

    token = (lab.spare.data / "served/web.token").read_text().strip()
    assert "no such request" in post("8080/api/request", token, to="h2", name="mesh/dask-start", body=order)
    assert "no agent offers" in post("8080/api/call", token, capability="mesh/dask-start", arguments=order, timeout=1)
    call = {"name": "mesh/dask-start", "arguments": order}
    assert "no agent offers" in post("8090/mcp", jsonrpc="2.0", id=1, method="tools/call", params=call)
    assert '"tools":[]' in post("8090/mcp", jsonrpc="2.0", id=2, method="tools/list")


def test_a_mesh_without_a_secret_is_refused_on_both_sides(lab):
    caller = lab.caller("olga", open=True, mesh="open")
    node = lab.gossamer(lab.spare, "run", "gossamer.dask", "--open", "--mesh", "open", logs_stdout=True)
    for process in (caller, node):
        process.wait_for_text("needs a secret or invitations: see `gossamer pair`")
    assert caller.wait() == 1


def test_a_cluster_without_machines_names_the_command_that_adds_one(lab):
    caller = lab.caller("nina", secret_file=str(lab.lan.secret_file), mesh="empty")
    assert caller.wait() == 1
    assert re.match("RuntimeError: .*`gossamer run gossamer.dask --paired`", caller.said().splitlines()[-1])
