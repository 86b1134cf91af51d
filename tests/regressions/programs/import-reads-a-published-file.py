"""A CSV file has row names from R, a unit in its header, NA, a separator of thousands, and a short row."""

import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from gossamer import Client


@dataclass
class Day:
    temp_c: float | None
    visitors: int
    note: str = ""


def gossamer(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "gossamer", *words, "--data", "data"], capture_output=True, text=True)


def load(table: str, text: str, *words: str) -> str:
    Path("days.csv").write_text(text)
    return gossamer("table", "import", table, "days.csv", "--model", "app:Day", *words).stderr


def check(client: Client) -> None:
    said = load("days", '"",Temp (C),Visitors,Note\n"1",1.5,"15,224",fair\n"2",NA,20\n')
    if list(client.table("days", Day).select().values()) != [Day(1.5, 15224, "fair"), Day(None, 20)]:
        sys.exit(f"not imported: {said}")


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
