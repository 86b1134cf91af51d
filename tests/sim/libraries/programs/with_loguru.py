"""loguru with rotation. Each line must appear once, in a file of this host."""

import time
import uuid
from pathlib import Path

from loguru import logger

logger.add("logs/app.log", rotation="1 KB", retention=2)
while True:
    line = uuid.uuid4().hex
    logger.info(line)
    assert Path("logs/app.log").read_text().count(line) == 1
    print("answered")
    time.sleep(0.5)
