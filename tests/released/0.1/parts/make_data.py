"""Leave data behind as users of the installed gossamer do, and write down what it reads from it.

    python make_data.py FOLDER

For a new release only, into a folder of its own: what an old one left is never made again.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from crdt import Change, Counter, Document, Map, Text
from crdt.causal import OPERATIONS
from mesh import Node, NodeConfig

from open_data import BEGINNING, GOSSAMER, SECRET, UP

HERE = Path(__file__).resolve().parent
QUICK = NodeConfig(state=replace(NodeConfig().state, tend_every_s=1.0))  # forgets within seconds, not after minutes
NAMES = ("ann", "ben", "cal", "anna", "bob", "kim", "rae", "sol", "tom")
ADDRESSES = {name: f"127.77.0.{at}:{7700 + at}" for at, name in enumerate(NAMES, 1)}  # where nobody else listens
TYPES = [None, False, True, 0, 1, 1.0, -0.0, 1.5, 2**63 - 1, -(2**63), float("inf"), "", "1", "é", "e\u0301", b"",
         b"\x00\xff", [], [1, [2, {"three": [None]}]], {}, {"a": {"b": b"c"}, "": 0}]  # fmt: skip


def node(folder: Path, name: str, **more: Any) -> Node:
    """A member of the mesh in which all this happens."""
    options = {"mesh": "home", "secret": SECRET, "discovery": False, "listen": ADDRESSES[name], "config": QUICK}
    return Node(name, data=folder / name, **{**options, **more})


def rows(directory: Path, table: str) -> int:
    """How many records a table of a running node has."""
    with closing(sqlite3.connect(f"file:{directory / 'state.db'}?mode=ro", uri=True)) as found:
        tables = {name for (name,) in found.execute("SELECT name FROM sqlite_master")}
        return int(found.execute(f'SELECT count(*) FROM "{table}"').fetchone()[0]) if table in tables else 0


async def until(holds: Any, within: float = 60.0) -> None:
    ends = time.monotonic() + within
    while not holds():
        assert time.monotonic() < ends, "it did not come true"
        await asyncio.sleep(0.05)


# -- values ------------------------------------------------------------------------------------------------------------


def begin(place: Any) -> None:
    """What all three have seen before they part."""
    place.counter("visits").increment(10)
    place.bounded("seats").increment(100)
    place.set("guests").update(["ann", "ben", "cal", "dot"])
    place.set("barred", remove_wins=True).update(["eve", "mallory", "oscar"])
    place.flag("alarm").enable()
    place.flag("consent", disable_wins=True).enable()
    place.flag("newsletter", disable_wins=True).enable()
    place.list("chores").extend(["sweep", "cook", "shop", "mop", "rest"])
    place.text("notes").insert(0, "Bring 🍞, 🧀 and 🥛.")
    lights = place.map("lights")
    lights.map("hall")["lamp"] = "on"
    lights.map("porch")["lamp"] = "off"
    place.map("settings").update({"volume": 3, "colour": "red", "old": True})
    place.counter("total").increment(7)
    place.list("emptied").extend([1, 2, 3])
    place.register("gone").set("soon")


def part(place: Any, who: str, at: int) -> None:
    """What each writes while it sees nobody: also to the same places."""
    place.counter("visits").increment(at)
    place.register("title").set(f"{who}'s plan")
    place.multi("address").set(f"{at} Elm Street")
    place.set("guests").add(f"friend of {who}")
    place.list("chores").move(at - 1, 4)
    place.list("chores").insert(at, f"{who} was here")
    place.text("notes").insert(6, f"{who} 👩‍👩‍👧 ")
    place.map("lights").map("hall").counter("switched").increment(at)
    place.map("lights").map("hall")[who] = at
    task = place.list("tasks").append(Map)
    task["by"] = who
    task.set("tags").add(at)


def apart(place: Any, who: str) -> None:
    """What only one of them does, against what another does beside it."""
    if who == "ann":
        place.set("guests").discard("dot")
        place.set("barred", remove_wins=True).discard("eve")
        place.flag("alarm").disable()
        place.flag("consent", disable_wins=True).disable()
        place.map("lights").delete("porch")
        place.delete("total")
        place.counter("odd").increment(5)  # a counter here, and a register elsewhere
    elif who == "ben":
        place.set("guests").add("dot")
        place.set("barred", remove_wins=True).add("eve")
        place.flag("alarm").enable()
        place.flag("consent", disable_wins=True).enable()
        place.map("lights").map("porch")["door"] = "shut"
        place.counter("total").increment(2)
        place.register("odd").set("a register")
    else:
        place.set("barred", remove_wins=True).discard("oscar")
        place.text("notes").delete(0, 6)
        place.map("settings")["colour"] = "blue"
        del place.map("settings")["old"]
        del place.list("chores")[0]


async def values(folder: Path) -> None:
    """Three nodes that agree, part, meet again, and go on until their logs are folded."""
    async with node(folder, "ann") as ann:
        begin(ann.space())
        others = [node(folder, name, bootstrap=ADDRESSES["ann"]) for name in ("ben", "cal")]
        async with others[0] as ben, others[1] as cal:
            await until(lambda: ann.space().digest() == ben.space().digest() == cal.space().digest())
            ben.counter("visits").increment()
            await until(lambda: ann.counter("visits").value == 11)
            ann.bounded("seats").transfer(30, to=str(ben.id))
            ann.bounded("seats").transfer(5, to=cal.space().actor)
            await until(lambda: cal.bounded("seats").rights == 5 and ben.bounded("seats").rights == 30)
            await ann.space().confirm("all", timeout=30.0)
    for at, name in enumerate(("ann", "ben", "cal"), 1):
        async with node(folder, name) as alone:
            part(alone.space(), name, at)
            apart(alone.space(), name)
            alone.bounded("seats").decrement(at)
            await alone.space().flush()
    async with node(folder, "ann") as ann, node(folder, "ben") as ben, node(folder, "cal") as cal:
        await ann.wait_for_members(3, timeout=30.0)
        await until(lambda: ann.space().digest() == ben.space().digest() == cal.space().digest())
        ann.group("cooks").join()
        ben.group("cooks").join()
        garden = ann.space("garden 🌷")
        garden.map("beds").map("north").list("plants").extend(["leek", "kale"])
        garden.register("ключ").set(TYPES)
        for each in TYPES:
            garden.set("every type").add(each)
        ben.space("garden 🌷").counter("watered").increment()
        ann.space().delete("gone")
        ann.list("emptied").pop()
        del ann.list("emptied")[0:2]
        for number in range(1200):
            ann.counter("ticks").increment()
            ann.register("latest").set(number)
            await ann.space().flush()
        await until(lambda: rows(folder / "ann", "frames") < 300, within=120.0)  # folded
        await ann.space().confirm("all", timeout=30.0)
        with ann.space().transaction():  # above what is folded
            ann.counter("ticks").increment()
            ann.text("notes").append(" 🏁")
            ann.list("chores").move(0, 2)
            ann.list("tasks").insert(0, Counter).increment(3)
            ann.list("tasks").insert(1, Text).insert(0, "ab🙂cd")
        ann.list("tasks").text(1).delete(1, 2)
        ann.set("barred", remove_wins=True).discard("mallory")
        ben.register("title").set("ben's plan, again")
        cal.multi("address").set("5 Oak Lane")
        await until(lambda: ann.space().digest() == ben.space().digest() == cal.space().digest())
        for space in ("garden 🌷", "groups"):
            await until(lambda space=space: ann.space(space).digest() == ben.space(space).digest())
    for name in ("ann", "ben", "cal"):  # and once more apart, so that the latest writes are in conflict
        async with node(folder, name) as alone:
            alone.register("title").set(f"{name}'s last plan")
            alone.multi("address").set(f"{name}'s house")
            await alone.space().flush()
    async with node(folder, "ann") as ann, node(folder, "ben") as ben, node(folder, "cal") as cal:
        await ann.wait_for_members(3, timeout=30.0)
        await until(lambda: ann.space().digest() == ben.space().digest() == cal.space().digest())
        await ann.space().flush()


# -- letters -----------------------------------------------------------------------------------------------------------


async def letters(folder: Path) -> None:
    """Anna writes to Bob: he handled some, and she was killed before she heard of it; the rest he has not seen."""
    heard: list[Any] = []
    bob = node(folder, "bob")

    @bob.on_message
    async def hear(message: Any) -> None:
        if message.body == "refused":
            raise ValueError("not that one")
        heard.append(message.body)
        if message.body == "the third":
            os.kill(child.pid, signal.SIGKILL)

    async with bob:
        child = subprocess.Popen([sys.executable, __file__, str(folder), "anna"])
        await bob.wait_for_members(2, timeout=30.0)
        assert await bob.request("anna", "charge", 12, key="order-7") == "charged 12"
        await until(lambda: "the third" in heard)
        assert heard == ["the first", "the second", "the third"], heard
        assert child.wait() == -signal.SIGKILL
        await asyncio.sleep(1.0)
    async with node(folder, "anna") as anna:
        await anna.send(bob.id, "the fourth", durable=True)
        await anna.send(bob.id, {"kind": "the fifth", "raw": b"\x00"}, durable=True, ttl=10**9, key="fifth")
        await anna.send(bob.id, "too late", durable=True, ttl=0.1)
        await anna.send(bob.id, "the last", durable=True)
        await until(lambda: len(anna.dead_letters()) == 2)
    (folder / "left-at").write_text(str(time.time_ns() // 1_000_000))


async def anna(folder: Path) -> None:
    """The life of hers that ends badly."""
    writer = node(folder, "anna", bootstrap=ADDRESSES["bob"])

    @writer.on("charge")
    async def charge(request: Any) -> str:
        writer.counter("charged").increment(request.body)
        return f"charged {request.body}"

    async with writer:
        await writer.wait_for_members(2)
        await writer.send("bob", "the first", durable=True)
        await writer.send("bob", "refused", durable=True)
        await until(lambda: writer.dead_letters())
        await writer.send("bob", "the second", durable=True)
        await writer.send("bob", "the third", durable=True)
        await asyncio.Event().wait()


# -- killed ------------------------------------------------------------------------------------------------------------


def killed(folder: Path) -> None:
    """A node that writes as fast as it can, and is killed with -9 meanwhile."""
    with subprocess.Popen([sys.executable, __file__, str(folder), "kim"], stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        while int(child.stdout.readline()) < 400:
            pass
        time.sleep(0.0123)
        child.kill()
        durable = max([400, *map(int, child.stdout.read().split("\n")[:-1])])
    (folder / "durable").write_text(str(durable))


async def kim(folder: Path) -> None:
    """Each number it prints is on disk."""
    async with node(folder, "kim") as writer:
        for number in range(1, 1 << 30):
            with writer.space().transaction():
                writer.counter("count").increment()
                writer.list("numbers").append(number)
                writer.text("text").append(chr(0x1F600 + number % 64))
            if number % 3 == 0:
                writer.list("numbers").pop(0)
            await writer.space().flush()
            print(number, flush=True)


# -- retired, returned -------------------------------------------------------------------------------------------------


async def retired(folder: Path) -> None:
    """Tom wrote, and does not come back: Rae retires him, and what was kept for his return is forgotten."""
    async with node(folder, "rae") as rae, node(folder, "sol", bootstrap=ADDRESSES["rae"]) as sol:
        async with node(folder, "tom", bootstrap=ADDRESSES["rae"]) as tom:
            await rae.wait_for_members(3, timeout=30.0)
            begin(tom.space())
            part(tom.space(), "tom", 3)
            tom.space("other").register("his").set("still here")
            await until(lambda: rae.space().digest() == sol.space().digest() == tom.space().digest())
            await until(lambda: rae.space("other").value)
            apart(rae.space(), "ann")
            apart(sol.space(), "cal")
            tom.text("notes").delete(2, 3)
            await until(lambda: rae.space().digest() == sol.space().digest() == tom.space().digest())
        rae.retire("tom")
        await until(lambda: sum(each["removed"] for each in rae.space().stats()["keys"].values()) < 2)
        rae.list("chores").append("after he was gone")
        sol.text("notes").append("!")
        await until(lambda: rae.space().digest() == sol.space().digest())


async def returned(folder: Path) -> None:
    """And back he is, with what he wrote alone: it is handed back to him, and he has not looked at it yet."""
    await retired(folder)
    async with node(folder, "tom") as tom:
        tom.set("guests").add("uma")
        tom.map("lights").map("hall")["lamp"] = "off"
        tom.counter("visits").increment(40)
        tom.space().delete("settings")
        await tom.space().flush()
    async with node(folder, "rae") as rae, node(folder, "tom", bootstrap=ADDRESSES["rae"]) as tom:
        await until(tom.space().lost)
        tom.register("back").set(True)
        await until(lambda: rae.register("back").value)
        await tom.space().flush()


# -- documents ---------------------------------------------------------------------------------------------------------


def documents(folder: Path) -> None:
    """Changes of every kind of operation, one a file, and snapshots."""
    changes: list[Change] = []

    def new(actor: str) -> Document:
        return Document(actor, lambda: 1_700_000_000_000 + len(changes), changes.append)

    def save(series: str) -> None:
        (folder / "changes" / series).mkdir(parents=True)
        for number, change in enumerate(changes, 1):
            what = "+".join(dict.fromkeys(type(op).__name__ for op in change.ops)).lower()
            (folder / "changes" / series / f"{number:03}-{change.actor}-{what}").write_bytes(change.encode())
        kinds.update(type(op) for change in changes for op in change.ops)
        changes.clear()

    kinds: set[type] = set()
    ann, ben, cal = new("ann"), new("ben"), new("cal")
    begin(ann)
    ben.apply(changes)
    cal.apply(changes)
    ann.bounded("seats").transfer(30, "ben")
    ben.apply(changes[-1:])
    for at, doc in enumerate((ann, ben, cal), 1):
        part(doc, doc.actor, at)
        apart(doc, doc.actor)
    for doc in (ann, ben, cal):
        doc.apply(changes)
    (folder / "apart.snapshot").write_bytes(cal.snapshot())
    ann.register("every type").set(TYPES)
    ann.list("tasks").insert(0, Counter).increment(3)
    ann.list("tasks").move(0, 2)
    ann.list("tasks").pop(2)
    ann.list("tasks").map(0).list("crew").append(Text).append("ann 🙂")
    for key in ("visits", "seats"):  # what comes after a removal counts in new rows
        ann.delete(key)
    ann.counter("visits").increment(2)
    ann.bounded("seats").increment(4)
    ann.delete("seats")
    ann.bounded("seats").transfer(0, "ben")
    ben.apply(changes)
    ann.delete("seats")
    ann.delete("visits")
    (folder / "value.json").write_text(ann.to_json(), encoding="utf-8")
    ann.collect()  # asks
    for doc in (ben, cal):
        doc.apply(changes)
        doc.collect(lead=False)  # answers
    ann.apply(changes)
    ann.retire("ben", "cal")
    ann.collect()
    (folder / "forgotten.snapshot").write_bytes(ann.snapshot())
    save("all")
    one, other = new("one"), new("other")  # a removal that beat an addition is forgotten, and the addition before it
    one.set("barred", remove_wins=True).discard(1)
    other.set("barred", remove_wins=True).add(1)
    one.flag("consent", disable_wins=True).disable()
    other.flag("consent", disable_wins=True).enable()
    one.apply(changes)
    one.retire("other")
    one.collect()
    save("conceded")
    missing = set(OPERATIONS.values()) - kinds
    assert not missing, f"no change has {missing}"
    begun = Document.from_value(BEGINNING, actor="ann")
    begun.map("settings")["volume"] = 4
    (folder / "begun.snapshot").write_bytes(begun.snapshot())


# -- the simulator, the command line -----------------------------------------------------------------------------------

STORY = '''"""Visits are written down in a register, where they should be counted: apart, two are one."""

from sim import World, converged, scenario


@scenario(nodes=2)
def visits_add_up(world: World) -> None:
    """Every visit is counted."""
    world.run_for(1.0)
    with world.partition(*([each] for each in world.nodes)):
        for each in world.nodes:
            if world.operation(f"visit-{each.name}"):
                each.node.register("visits").set((each.node.register("visits").value or 0) + 1)
        world.run_for(10.0)
    world.run_until(converged, within=20.0)
    assert world.nodes[0].node.register("visits").value == len(world.operations), "a visit was lost"
'''


def run(folder: Path) -> None:
    """A run that broke, as it was saved."""
    (folder / "visits.py").write_text(STORY)
    subprocess.run([GOSSAMER, "sim", "run", "visits.py", "--save", "saved.json"], cwd=folder, capture_output=True)


def shell(folder: Path) -> None:
    """A node of the command line, where it keeps it."""
    (folder / "secret").write_text(SECRET)
    environment = {**os.environ, "XDG_STATE_HOME": str(folder)}
    with subprocess.Popen([GOSSAMER, *UP.split()], cwd=folder, env=environment, stdout=subprocess.PIPE) as up:
        up.stdout.readline()  # type: ignore[union-attr]  # it is ready
        blob = 'put blob {"$bytes":"AAE="} --space other'
        for command in ("put title Plans", "incr hits 5", "add tags [1,null]", blob, "leave"):
            subprocess.run([GOSSAMER, *command.split()], cwd=folder, env=environment, check=True)


# -- all of it ---------------------------------------------------------------------------------------------------------

KINDS = {  # what is made, and which of the files that come about are kept
    values: ("ann", "ben", "cal"), letters: ("anna", "bob", "left-at"), killed: ("kim",), retired: ("rae",),
    returned: ("tom",), documents: ("changes", "*.snapshot", "value.json"), run: ("visits.py", "saved.json"),
    shell: ("gossamer",),
}  # fmt: skip


def made(maker: Any, folder: Path) -> None:
    if asyncio.iscoroutine(story := maker(folder)):
        asyncio.run(story)


def bare(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Without who packed it, and when."""
    entry.uid = entry.gid = entry.mtime = 0
    entry.uname = entry.gname = ""
    return entry


def main(target: Path) -> None:
    expected = {}
    for maker, kept in KINDS.items():
        kind, archive = maker.__name__, target / f"{maker.__name__}.tar.gz"
        with tempfile.TemporaryDirectory() as folder:
            made(maker, Path(folder))
            with tarfile.open(archive, "w:gz") as packed:
                for each in sorted(path for name in kept for path in Path(folder).glob(name)):
                    packed.add(each, each.name, filter=bare)
        with tempfile.TemporaryDirectory() as folder:
            with tarfile.open(archive) as packed:
                packed.extractall(folder, filter="data")
            reader = [sys.executable, HERE / "open_data.py", kind, folder]
            expected[kind] = json.loads(subprocess.run(reader, check=True, stdout=subprocess.PIPE).stdout)
    (target / "expected.json").write_text(json.dumps(expected, ensure_ascii=False, indent=1) + "\n", encoding="utf-8")


if __name__ == "__main__":
    if sys.argv[2:]:  # one of those who are killed
        made(globals()[sys.argv[2]], Path(sys.argv[1]))
    else:
        main(Path(sys.argv[1]))
