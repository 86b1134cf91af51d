"""Every read path of a table gives what plain Python gives, whatever happens to its model, processes and disk."""

import os
import time
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import pytest

from gossamer import Client, ControlSocket, Node
from gossamer.crdt import Document
from gossamer.crdt.mirror.index_models import MODELS_MAX
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client as Control
from gossamer.mesh.core.compaction import CompactionExtension
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.statements import Privacy
from tests.lan.test_kills import small_disk as small_disk
from tests.mesh.read_paths.oracle import RAISES, STORED, Oracle, Probe, Version
from tests.mesh.read_paths.places import HANGS_S, Loop, Place
from tests.mesh.read_paths.workers import Workers, requests_for
from tests.mesh.state.test_erasure import marks_in_bytes
from tests.mesh.state.test_full_volume import fill

pytestmark = [
    pytest.mark.posix,
    pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork"),
]

LOCAL = {"listen": "127.0.0.1:0", "discovery": False}
SPACES = {"plain": "main", "private": "hr/pay", "partial": "shop"}
STEPS = ["put", "put", "edit", "delete", "undelete", "model", "model", "many_models", "live", "fork", "kill", "erase"]
STEPS_PER_RUN = 10
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 200))]


def wait_for(condition):
    deadline = time.monotonic() + HANGS_S
    while not (result := condition()):
        assert time.monotonic() < deadline, "it has not happened"
        time.sleep(0.005)
    return result


class Shop:
    """A shared directory, two further members with a client each, and a document that gets the same writes."""

    def __init__(self, rng, kind, folder, data, exits):
        self.rng = rng
        self.kind = kind
        self.data = data
        self.stored = {}
        self.trash = {}
        self.version = Version.drawn(rng)
        self.is_direct = kind != "partial"  # there, the directory may only have borrowed the space
        self._numbers = count()
        # In many runs most fields fit, since strict queries would otherwise only raise.
        self._values = {name: values if rng.random() < 0.3 else values[:-1] for name, values in STORED.items()}
        self._missing_share = rng.choice([0, 0, 0.15])
        self._start(folder, exits)

    def _start(self, folder, exits):
        space = SPACES[self.kind]
        key, _ = AdminKey.create("shop", os.urandom)

        def access(name):
            if self.kind != "private":
                return {"secret": "a secret for the tests of reads"}
            return {"invite": key.invite(name, "admin", int(time.time() * 1000), os.urandom).text}

        loop = Loop()
        exits.callback(loop.close)
        first = Node("async", **LOCAL, **access("async"))
        loop.run(first.start())
        exits.callback(lambda: loop.run(first.stop()))

        async def open_space():
            if self.kind == "private":
                CompactionExtension.of(first).context.rights.trust.add([key.sign(Privacy("hr"))])
            return first.addresses, first.space(space, replicas=2 if self.kind == "partial" else None)

        addresses, async_space = loop.run(open_space())
        member = {**LOCAL, "bootstrap": addresses}
        self.workers = Workers(Client(data=self.data, node=member, **access("folder")), space)
        exits.callback(self.workers.close)
        self.workers.start()
        second = Node("blocking", data=folder / "second", extensions=[ControlSocket], **member, **access("blocking"))
        blocking = exits.enter_context(second)
        wait_for(lambda: space in blocking.spaces() or self.kind != "partial")
        self.others = {
            "async node": Place(async_space, loop),
            "blocking node": Place(blocking.space(space)),
            "data=": Place(exits.enter_context(Client(data=folder / "second")), space=space),
            "join=": Place(exits.enter_context(Client(addresses, **access("client"))), space=space),
        }
        self.document = Place(Document("bare"))
        self.put(self.rng.choice([3, 12, 30]))
        self.fork()

    def _in_directory(self):
        return {
            f"worker {number}, {form}": partial(self.workers.call, number, "at", form)
            for number in self.workers.pids
            for form in ("blocking", "async")
        }

    def _elsewhere(self):
        return {name: place.call for name, place in self.others.items()}

    def _some_worker(self):
        return self.rng.choice([*self.workers.pids])

    def _host(self):
        def ask():
            with suppress(ControlError, OSError), Control(self.data) as control:
                pid = control.ask("status")["pid"]
                return [number for number, it in self.workers.pids.items() if it == pid]

        return wait_for(ask)[0]

    # -- checking ------------------------------------------------------------------------------------------------------

    def _probe(self):
        return Probe.drawn(self.rng, self.version, [*self.stored, *self.trash])

    def check(self, places, others=()):
        for name, call in places.items():
            probe = self._probe()
            oracle = Oracle(probe, self.stored)
            for read, outcome in call("read", probe, others).items():
                assert outcome == oracle.expected(read), (name, read, probe, self.stored)

    def check_all(self, others=()):
        self.check(self._in_directory() | self._elsewhere() | {"document": self.document.call}, others)
        probe = self._probe()
        if not self.version.has_code:  # a command has only the model's outline
            outcome = self.workers.call(self._some_worker(), "command", self.data, probe)
            # Without --no-strict, it is as strict as the last of the workers' tables that the host has heard of.
            allowed = [Oracle(it, self.stored).expected("command") for it in (probe, probe.without_strictness())]
            assert outcome in allowed, (probe, self.stored)

    def check_direct(self):
        """A read that meets a change is left to the member, so it may take some tries."""
        probe = self._probe()
        form = self.rng.choice(["blocking", "async"])
        if self.is_direct:
            wait_for(lambda: not self.workers.call(self._some_worker(), "requests_for", form, probe))
        if self.kind != "partial":
            wait_for(lambda: not requests_for(self.others["data="], probe))
        assert requests_for(self.others["join="], probe)

    # -- writing -------------------------------------------------------------------------------------------------------

    def _write(self, method, *arguments, is_checked=True):
        """The caller has changed ``stored``. All processes of a directory must see a write once it has returned."""
        self.document.call(method, *arguments)
        if self.rng.random() < 0.6:
            writer = partial(self.workers.call, self._some_worker(), "at", "blocking")
            at_once = self._in_directory()
        else:
            writer = self.others[self.rng.choice(["blocking node", "data="])].call
            at_once = {name: self.others[name].call for name in ("blocking node", "data=")}
        writer(method, *arguments)
        if is_checked:
            self.check(at_once)
        self._sync(writer)

    def _sync(self, writer):
        number = next(self._numbers)
        writer("mark", number)
        for call in (next(iter(self._in_directory().values())), *self._elsewhere().values()):
            wait_for(partial(call, "has_mark", number))

    def _some_fields(self):
        present = [name for name in STORED if self.rng.random() >= self._missing_share] or ["note"]
        return {name: self.rng.choice(self._values[name]) for name in present}

    def _new_records(self, count):
        records = {f"{self.rng.choice('aBä')}{next(self._numbers)}": self._some_fields() for _ in range(count)}
        self.stored |= {id: dict(fields) for id, fields in records.items()}
        return records

    # -- steps ---------------------------------------------------------------------------------------------------------

    def put(self, count=2):
        self._write("put", self._new_records(count))

    def edit(self, is_checked=True):
        if self.stored:
            id = self.rng.choice([*self.stored])
            fields = self._some_fields()
            self.stored[id] |= fields
            self._write("put", {id: fields}, is_checked=is_checked)

    def delete(self):
        if self.stored:
            id = self.rng.choice([*self.stored])
            self.trash[id] = self.stored.pop(id)
            self._write("write", "__delitem__", id)

    def undelete(self):
        if not self.trash:
            self.delete()
        if self.trash:
            id, self.stored[id] = self.trash.popitem()
            self._write("write", "undelete", id)

    def model(self):
        self.version = Version.drawn(self.rng)

    def many_models(self):
        self.check_all([Probe.drawn(self.rng, Version.drawn(self.rng), []) for _ in range(MODELS_MAX + 1)])

    def live(self):
        probe = self._probe().without_strictness()
        call = self.rng.choice([*(self._in_directory() | self._elsewhere()).values()])
        call("follow", probe)
        rows = call("next_rows")
        assert rows == Oracle(probe, self.stored).expected("live"), probe
        self.edit(is_checked=False)
        call("read", probe)  # a statement uses the model that was opened last
        while rows != Oracle(probe, self.stored).expected("live"):
            rows = call("next_rows")
            assert rows != RAISES
        call("unfollow")

    def fork(self):
        if len(self.workers.pids) == 3:
            self.workers.kill(self.rng.choice([it for it in self.workers.pids if it != self._host()]))
        self.workers.start(self.rng.choice([self._host(), self._some_worker()]))

    def kill(self):
        """A child of the host is among those that may take over."""
        host = self._host()
        if len(self.workers.pids) < 3:
            self.workers.start(host)
            self.check(self._in_directory())
        self.workers.kill(host)
        self.check(self._in_directory())

    def erase(self):
        mark = f"mark-{next(self._numbers):06}-end"
        self.stored["secret"] = self._some_fields() | {"note": mark, "name": mark}
        self._write("put", {"secret": dict(self.stored["secret"])})
        self.check_all()
        assert self.kind == "partial" or self._files_with(mark)
        del self.stored["secret"]
        self._write("write", "__delitem__", "secret")
        self.trash.clear()
        self._write("write", "empty_trash")
        with Control(self.data) as control:
            (result,) = control.stream("compact", is_all=False)
        assert not result["problems"]
        assert not self._files_with(mark)

    def _files_with(self, mark):
        """It includes the deleted files that a worker holds open, where the system shows those."""
        links = [link for pid in self.workers.pids.values() for link in Path(f"/proc/{pid}/fd").glob("*")]
        found = []
        for path in (*self.data.rglob("*"), *links):
            with suppress(OSError):
                name = path.resolve()
                is_inside = path.is_file() and name.is_relative_to(self.data.resolve())
                if is_inside and mark.encode() in marks_in_bytes(path.read_bytes()):
                    found.append(f"{path}: {name}")
        return found

    def fill_disk(self):
        self.is_direct = False  # the mirror may have moved to memory
        fill(self.data.parent)
        self.model()
        self.check(self._in_directory())
        records = self._new_records(1)
        put = partial(self.workers.call, self._some_worker(), "try_put", records)
        if put():
            self.check(self._in_directory())
        (self.data.parent / "other").unlink()
        wait_for(put)
        self._write("put", records)


def run(seed, folder, data, steps, request):
    rng = Random(seed)
    if rng.random() < 0.6:
        request.getfixturevalue("small_blocks")
    with ExitStack() as exits:
        shop = Shop(rng, ["plain", "private", "plain", "partial"][seed % 4], folder, data, exits)
        for step in rng.sample(steps, STEPS_PER_RUN):
            print(step)
            getattr(shop, step)()
            shop.check_all()
            shop.check_direct()


@pytest.mark.parametrize("seed", SEEDS)
def test_all_read_paths_agree_with_plain_python(tmp_path, request, seed):
    run(seed, tmp_path, tmp_path / "data", STEPS, request)


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=pytest.mark.soak) for seed in range(200, 220)])
def test_they_also_agree_on_a_full_disk(tmp_path, small_disk, request, seed):
    run(seed, tmp_path, small_disk / "data", [*STEPS, *3 * ["fill_disk"]], request)
