"""Durable tasks: long work that is submitted once, and finishes although nodes crash.

A call ends with the process that runs it. That is not enough for an order that charges a card, waits a day for an
approval, and then ships. Workflow engines such as Temporal solve this with a server and its database. A mesh has
neither, so its members store and schedule the tasks themselves.

Design
------

A running Python function cannot be saved. So a task records the outcome of each *operation* that its function makes
through the context: a step, a ``once``, a sleep, a question or a child. After a crash, another node calls the function
from its first line, and gives it those outcomes. This is a *replay*. A step without an outcome runs again. A ``once``
records its start too, so it runs at most once.

The outcomes are entries of the task's *journal*, which is stored in a replicated log of the extension ``records``.
Three roles work on a task, and one node may have all of them:

    keeper       stores a copy of the journal; a task has up to three
    coordinator  the keeper that finds a node for the task, and runs its undos
    owner        the node that calls the function, in one *slot* of an agent's concurrency limit

Invariants
----------

- The journal has all that must survive a node. The status of a task is a pure function of its entries, so owners,
  clients and gateways compute the same one. A new coordinator needs no hand-over.
- A node becomes the owner when a majority of the keepers has promised its ballot, which fences the former owner. A
  minority may add provisional entries, and those lose to the entries of a majority.
- The start of a ``once`` and the id of a child are written with a majority before their work begins.
- A replay gets the recorded outcomes in the recorded order, including errors, cancels and timers.
- A replay that contradicts the journal begins no new work. The task is *held* until the code fits, or a person decides.
- The tags of entries and the order of their fields never change, since open tasks continue in later releases.

``docs/concepts/task-rules.md`` states the rules that users rely on.

Rejected alternatives
---------------------

- One Raft group for all tasks. Users would have to set it up, and every step would pass through one leader.
- Finding an operation by its position. A deploy could then neither add nor remove a step, so each has a name.
- An event loop for each function. It would show every timer, but the function could use no connection, lock or future
  of its program. So the function stays on the program's loop, whose methods are wrapped.
- Compensation in ``except`` blocks. It would need a replay, an agent and unchanged code just when the task has failed.
  An undo is data in the journal instead.

Reading order
-------------

1. ``engine.py`` submits and finds tasks, and connects the folders below.
2. ``journal/entries.py`` defines what is recorded, and ``journal/reducer.py`` computes the status from it.
3. ``store/record_journal.py`` writes a journal, and recovers when another writer has come between.
4. ``scheduling/decisions.py`` decides what a coordinator does next, and ``scheduling/assigner.py`` does it.
5. ``execution/run.py`` takes a task over, and ``execution/attempt.py`` calls its function once.
6. ``execution/context.py`` is what that function sees, and ``execution/step.py`` runs or replays one step.
7. ``execution/call_order.py`` restores the order of concurrent code, and ``execution/replay_check.py`` holds a task.
8. ``compensation.py`` runs the undos.
9. ``api/handle.py`` lets a program watch a task, and ``api/commands.py`` has the commands that steer it.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("audit", "storage", "blobs", "records", "agents", "consensus"),
    commands=(
        CommandEntry("task", "cli.commands:task", "Agents and tasks", reach="any member"),
        CommandEntry("schedules", "cli.schedules:schedules", "Agents and tasks", reach="any member"),
        CommandEntry(
            "top",
            "cli.top:top",
            "Agents and tasks",
            reach="any member",
            summary="Show nodes, agents and tasks, live.",
        ),
    ),
    entry_points={"remote": "cli.remote:REMOTE", "trace": "traces:find_trace", "spans": "traces:recorded_spans"},
    errors=("journal.errors",),
    spaces=("mesh.schedules",),
    reader_requests=(
        # These requests only read.
        "mesh/records/list",
        "mesh/tasks/delayed",
        "mesh/tasks/pending",
        "mesh/tasks/running",
        # They carry reads and writes, and their handlers check each.
        "mesh/records",
        "mesh/tasks/forward",
    ),
)
