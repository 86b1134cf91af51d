"""The file that ``gossamer run`` starts for ``processes``: plain task functions, which append to the ledger's file."""

from __future__ import annotations

import os
from pathlib import Path

from tests.mesh.extensions.tasks.promises.interpreter import agent_for
from tests.mesh.extensions.tasks.promises.processes import KEEP_S, MAX_CONCURRENCY, file_ledger, job_of

ledger = file_ledger(Path(os.environ["PROMISES_LEDGER"]))
agent = agent_for(
    job_of, ledger, os.environ["PROMISES_PROCESS"], plain=True, keep=KEEP_S, max_concurrency=MAX_CONCURRENCY
)
