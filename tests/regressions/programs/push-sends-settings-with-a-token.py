"""Settings with the token of a gateway need --include. A list whose address only resembles a token does not."""

import subprocess
import sys
from pathlib import Path

from gossamer import ControlSocket, Node


def gossamer(*args):
    return subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True, check=True).stdout


app = Path("app")
app.mkdir()
(app / "worker.py").write_text("import settings\n")
(app / "settings.py").write_text(f"GATEWAY_TOKEN = {gossamer('secret').strip()!r}\n")
(app / "pages.csv").write_text("7,/news/seven-small-sheep-graze-under-a-tree\n")
with Node("shop", data="shop", secret="the long secret of this lab", discovery=False, extensions=[ControlSocket]):
    gossamer("folder", "push", "code", "app", "--include", "settings.py", "--data", "shop")
    gossamer("folder", "pull", "code", "pulled", "--data", "shop")
pulled = {path.name: path.read_bytes() for path in Path("pulled").iterdir() if path.is_file()}
if wrong := sorted(path.name for path in app.iterdir() if pulled.get(path.name) != path.read_bytes()):
    sys.exit(f"missing or outdated: {', '.join(wrong)}")
print("ok")
