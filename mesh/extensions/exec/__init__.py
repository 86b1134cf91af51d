"""``gossamer exec`` and ``gossamer each``: commands on the machines that allow it.

A job runs in the caller's node, and lasts as long as its control request. Nothing of it is stored in the mesh. Each
command lasts as long as one stream of the ``protocol``, so Ctrl-C, a lost link and a revocation all end it alike.

``machine`` runs the commands. The caller chooses its ``targets``, and has a ``session`` with each. ``once`` is the job
of ``exec``, whose files are ``collected``. ``each`` is that of the other command, whose ``results`` on disk let a
second run continue. ``files`` moves files in both directions.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

_SECTION = "Commands on other machines"

MANIFEST = Manifest(
    needs=("audit",),
    commands=(
        CommandEntry("exec", "cli.commands:exec_command", _SECTION, "any node", "Run a command once on each machine."),
        CommandEntry(
            "each", "cli.commands:each", _SECTION, "any node", "Run a command for each file, on all machines' cores."
        ),
    ),
    entry_points={"up": "cli.plugin:ExecPlugin", "settings": "config:DEFAULTS"},
    reader_requests=("mesh/exec-load",),
    admin_requests={"mesh/exec-open": "run commands", "mesh/exec-run": "run commands"},
)
