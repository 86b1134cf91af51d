"""Drives Chromium by its DevTools protocol: as little of it as the tests of the page need."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp

from tests.lan.lan import NEVER_S

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
FLAGS = (
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",  # the page has to work offline
    "--remote-debugging-port=0", "--disable-extensions", "--disable-default-apps", "--window-size=400,300",
    "--disable-features=SpareRendererForSitePerProcess,BackForwardCache,WebUIOmniboxPopup,WebUIOmniboxAimPopup",
)  # fmt: skip
KEYS = {"Enter": (13, "\r"), "Tab": (9, ""), " ": (32, " "), "r": (82, "r")}
SHIFT = 8
POLL_S = 0.1


@contextmanager
def chromium(profile: Path) -> Iterator[str]:
    """Run it, and yield the address of its DevTools. ``profile`` is also its home, where it looks for certificates."""
    as_root = ["--no-sandbox"] if os.geteuid() == 0 else []
    command = [str(CHROMIUM), *FLAGS, *as_root, f"--user-data-dir={profile}", "about:blank"]
    home = {**os.environ, "HOME": str(profile)}
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=home, start_new_session=True) as process:
        try:
            assert process.stderr is not None
            yield next(line.split()[-1] for line in process.stderr if line.startswith("DevTools listening"))
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


class Tab:
    """``problems`` has the page's uncaught errors, and what the browser has blocked."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket, self._numbers = socket, count(1)
        self.session: dict[str, str] = {}
        self.problems: list[Any] = []

    async def send(self, method: str, **params: Any) -> Any:
        number = next(self._numbers)
        await self._socket.send_json({"id": number, "method": method, "params": params, **self.session})
        while (message := await self._socket.receive_json(timeout=NEVER_S)).get("id") != number:
            match message:
                case (
                    {"method": "Runtime.exceptionThrown"}
                    | {"method": "Runtime.consoleAPICalled", "params": {"type": "error"}}
                    | {"method": "Log.entryAdded", "params": {"entry": {"source": "security"}}}
                ):
                    self.problems.append(message["params"])
        return message.get("result", {})  # none while the tab loads another document

    async def evaluate(self, script: str) -> Any:
        found = await self.send("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in found, found
        return found.get("result", {}).get("value")

    async def until(self, script: str) -> Any:
        """The first true value of ``script``."""
        for _ in range(int(NEVER_S / POLL_S)):
            if found := await self.evaluate(script):
                return found
            assert not self.problems
            await asyncio.sleep(POLL_S)
        raise AssertionError(f"never true: {script}\nThe page shows:\n{await self.evaluate('document.body.innerText')}")

    async def open(self, url: str) -> None:
        await self.send("Page.navigate", url=url)

    async def follow(self, url: str, token: str) -> None:
        """Open the link to a live page, and wait until that has signed in."""
        await self.open(f"{url}#token={token}")
        await self.until(f"location.href === {json.dumps(url + '#/')} && Boolean(document.querySelector('.side'))")

    async def shows(self, selector: str, text: str = "") -> None:
        """Wait for such an element that contains ``text``."""
        await self.until(f"Boolean({_first(selector, text)})")

    async def counts(self, selector: str, number: int) -> None:
        await self.until(f"document.querySelectorAll({json.dumps(selector)}).length === {number}")

    async def focus(self, selector: str, text: str = "") -> None:
        await self.until(f"(found => (found?.focus(), found === document.activeElement))({_first(selector, text)})")

    async def press(self, *keys: str, shift: bool = False) -> None:
        for key in keys:
            code, text = KEYS[key]
            event = {"key": key, "windowsVirtualKeyCode": code, "modifiers": SHIFT * shift}
            await self.send("Input.dispatchKeyEvent", type="keyDown", text=text, **event)
            await self.send("Input.dispatchKeyEvent", type="keyUp", **event)

    async def type(self, text: str) -> None:
        await self.send("Input.insertText", text=text)

    async def use(self, selector: str, text: str = "") -> None:
        """Follow a link or press a button, with the keyboard."""
        await self.focus(selector, text)
        await self.press("Enter")

    async def click(self, selector: str, text: str = "", *, count: int = 1) -> None:
        """With the mouse. A ``count`` of 2 is the second click of a double click."""
        await self.focus(selector, text)
        place = await self.evaluate(
            "(({x, y}) => ({x: x + 9, y: y + 9}))(document.activeElement.getBoundingClientRect())"
        )
        for kind in ("mousePressed", "mouseReleased"):
            await self.send("Input.dispatchMouseEvent", type=kind, button="left", clickCount=count, **place)

    async def resize(self, width: int) -> None:
        await self.send(
            "Emulation.setDeviceMetricsOverride", width=width, height=200, deviceScaleFactor=1, mobile=False
        )


def _first(selector: str, text: str) -> str:
    elements = f"[...document.querySelectorAll({json.dumps(selector)})]"
    return f"{elements}.find(each => each.textContent.includes({json.dumps(text)}))"


@asynccontextmanager
async def attached(devtools: str) -> AsyncIterator[Tab]:
    """The one tab of the browser, since a new one is slow. It must have no problems."""
    async with aiohttp.ClientSession() as http, http.ws_connect(devtools) as socket:
        tab = Tab(socket)
        first = next(each for each in (await tab.send("Target.getTargets"))["targetInfos"] if each["type"] == "page")
        tab.session = await tab.send("Target.attachToTarget", flatten=True, targetId=first["targetId"])
        await tab.send("Runtime.enable")
        await tab.send("Log.enable")
        await tab.resize(900)
        try:
            yield tab
        finally:
            await tab.open("about:blank")
        assert not tab.problems
