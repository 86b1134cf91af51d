"""An app keeps its data with a secret. `gossamer table import --data app-data` finds no running node, so the
user runs `gossamer up --data app-data`. Another project's node without a secret runs on the same machine, as the
guide "Tables in a web app" starts it.

Right: the two projects' tables stay apart. The command may refuse, use the app's secret, or stay alone.
"""

import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from gossamer import Node


@dataclass
class Row:
    text: str


Path("mesh.secret").write_text("correct horse battery staple\n")
Path("mesh.secret").chmod(0o600)
with Node("clinic", secret_file="mesh.secret", data="app-data") as app:
    app.table("patients", Row).add(Row("private"))

with Node("blog", data="blog-data") as blog:
    blog.table("posts", Row).add(Row("hello"))
    up = subprocess.Popen(
        [sys.executable, "-m", "gossamer", "up", "--data", "app-data"],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    try:
        up.stdout.readline()
        time.sleep(6)
    finally:
        up.send_signal(signal.SIGTERM)
        up.wait()
    leaked = len(blog.table("patients", Row))
with Node("clinic", secret_file="mesh.secret", data="app-data") as app:
    foreign = len(app.table("posts", Row))
if leaked or foreign:
    sys.exit(
        f"the other project now stores {leaked} record of the app, and the app's mesh has {foreign} of its records"
    )
