"""``logging.config`` with rotation, and filelock. Each line must appear once, in a file of this host."""

import logging.config
import time
import uuid
from pathlib import Path

from filelock import FileLock

file = {"class": "logging.handlers.RotatingFileHandler", "filename": "app.log", "maxBytes": 200, "backupCount": 2}
logging.config.dictConfig({"version": 1, "handlers": {"file": file}, "root": {"level": "INFO", "handlers": ["file"]}})
while True:
    line = uuid.uuid4().hex
    with FileLock("app.lock"):
        logging.getLogger("shop").info(line)
    assert Path("app.log").read_text().count(line) == 1
    print("answered")
    time.sleep(0.5)
