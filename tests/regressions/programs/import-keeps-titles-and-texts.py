"""A title with "Region:" is no header, NA in a text is a text, and 1.234 is a fraction. The column "Visitors #" has
only the ids, so the stored visitors stay."""

import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from gossamer import Client


@dataclass
class Day:
    region: str | None
    temp_c: float
    visitors: int = 0


def gossamer(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "gossamer", *words, "--data", "data"], capture_output=True, text=True)


def load(table: str, text: str, *words: str) -> str:
    Path("days.csv").write_text(text)
    return gossamer("table", "import", table, "days.csv", "--model", "app:Day", *words).stderr


def check(client: Client) -> None:
    days = client.table("days", Day)
    days.put("7", Day("EU", 1, 37))
    said = load("days", "Region:,all,Visitors:,many\nVisitors #,region,temp_c\n7,NA,1.234\n", "--id", "Visitors #")
    if days.get("7") != Day("NA", 1.234, 37):
        sys.exit(f"the record is {days.get('7')}: {said}")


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
