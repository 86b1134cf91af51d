"""A file lacks the column of a field that has a default. The import has to keep the stored value."""

import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from gossamer import Client


@dataclass
class Day:
    note: str
    visitors: int = 0


def gossamer(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "gossamer", *words, "--data", "data"], capture_output=True, text=True)


def load(table: str, text: str, *words: str) -> str:
    Path("days.csv").write_text(text)
    return gossamer("table", "import", table, "days.csv", "--model", "app:Day", *words).stderr


def check(client: Client) -> None:
    client.table("days", Day).put("monday", Day("fair", 37))
    said = load("days", "day,note\nmonday,rain\n", "--id", "day")
    if (day := client.table("days", Day).get("monday")) != Day("rain", 37):
        sys.exit(f"the record is {day}: {said}")


if __name__ == "__main__":
    Path("app.py").write_text(Path(__file__).read_text())
    command = [sys.executable, "-m", "gossamer", "up", "--data", "data", "--no-discovery", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as node:
        try:
            while gossamer("status").returncode and node.poll() is None:
                time.sleep(0.2)
            with Client(data="data") as client:
                check(client)
        finally:
            node.terminate()
