"""Unchanged y-websocket, Tiptap and CodeMirror in three browsers, each on a process of ``gossamer up --yjs``."""

from __future__ import annotations

import hashlib
import json
from base64 import b64encode
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

from aiohttp import web
from aiohttp.test_utils import TestServer

from gossamer.mesh.control.machine.connection import Client
from tests.browser.support import MARKS, browser_at, bundle
from tests.mesh.cli.nodes import Nodes
from tests.mesh.extensions.observe.web.browser import Tab

pytestmark = MARKS

NAMES = ("ann", "ben", "cal")


async def shows(tabs: list[Tab], html: str, code: str) -> None:
    code_hash = b64encode(hashlib.sha256(code.encode()).digest()).decode()
    for tab in tabs:
        await tab.until(f"window.tiptap?.getHTML() === {json.dumps(html)}")
        await tab.until(f"codeHash().then(hash => hash === '{code_hash}')")


async def insert_code(tab: Tab, position: int | str, text: str) -> None:
    await tab.evaluate(f"codemirror.dispatch({{changes: {{from: {position}, insert: {json.dumps(text)}}}}})")


def cut(nodes: Nodes, name: str, others: list[str]) -> None:
    with Client(Path(nodes.ready[name]["data"])) as client:
        client.ask("cut", nodes=[nodes.ready[other]["id"] for other in others])


async def test_editors_agree_after_a_cut_a_large_paste_and_a_kill(tmp_path: Path) -> None:
    site = tmp_path / "site"
    bundle(Path(__file__).with_name("editors.js"), site / "editors.js")
    (site / "index.html").write_text("<!doctype html><meta charset=utf-8><body><script src=editors.js></script>")
    app = web.Application()
    app.router.add_static("/", site)
    async with TestServer(app) as pages, AsyncExitStack() as stack:
        nodes = stack.enter_context(Nodes(tmp_path))
        origin = f"http://127.0.0.1:{pages.port}"

        def start(name: str):
            return nodes.start(name, "--chaos", "--yjs", "127.0.0.1:0", "--yjs-origin", origin, program=None)

        def page(name: str) -> str:
            return f"{origin}/index.html?user={name}&server={nodes.ready[name]['yjs']}"

        processes = [start(name) for name in NAMES]
        tabs = [await stack.enter_async_context(browser_at(page(name), tmp_path)) for name in NAMES]
        ann, ben, cal = tabs
        for tab in tabs:
            await tab.until("window.rich?.synced && code.synced")

        await ann.focus(".tiptap")
        await ann.type("Hi😀")
        await ann.until("tiptap.getText() === 'Hi😀' && tiptap.commands.insertContent('<b>bold</b>')")
        await ben.focus(".cm-content")
        await ben.type("é😀")
        await shows(tabs, "<p>Hi😀<strong>bold</strong></p>", "é😀")
        await cal.shows(".collaboration-carets__label", "ann")
        await cal.shows(".cm-ySelectionCaret", "ben")

        # Both sides of the cut type enough to compact.
        cut(nodes, "ann", ["ben", "cal"])
        paste = "\n".join(b64encode(Random(line).randbytes(75)).decode() for line in range(30_000))
        await insert_code(ann, 1, paste)
        for _ in range(70):
            await insert_code(ann, 0, "a")
            await insert_code(ben, "codemirror.state.doc.length", "b")
        await ann.evaluate("tiptap.commands.insertContentAt(1, 'A')")
        await cal.evaluate("tiptap.commands.insertContentAt(3, 'C')")
        await shows([ben, cal], "<p>HiC😀<strong>bold</strong></p>", "é😀" + "b" * 70)
        cut(nodes, "ann", [])
        code = f"{'a' * 70}é{paste}😀{'b' * 70}"
        await shows(tabs, "<p>AHiC😀<strong>bold</strong></p>", code)

        # A client edits while its node is dead, and brings that to another node.
        processes[2].kill()
        await cal.until("!rich.wsconnected && !code.wsconnected")
        await cal.evaluate("tiptap.commands.undo()")
        await insert_code(cal, 0, "offline")
        await cal.evaluate(f"rich.serverUrl = code.serverUrl = '{nodes.ready['ben']['yjs'].rstrip('/')}'")
        html = "<p>AHi😀<strong>bold</strong></p>"
        await shows(tabs, html, "offline" + code)

        # No browser keeps a copy, so all comes from the disks.
        for tab, process in zip(tabs, processes, strict=True):
            process.kill()
            process.wait()
            await tab.open("about:blank")
        for tab, name in zip(tabs, NAMES, strict=True):
            start(name)
            await tab.open(page(name))
        await shows(tabs, html, "offline" + code)

        await ann.evaluate("connect('x'.repeat(300)).on('closed', event => window.refusal = event.code), null")
        assert await ann.until("window.refusal") == 4400
