"""The tasks and agents of the document pipeline. app.py says how to run it."""

import asyncio
import re
from collections import Counter
from dataclasses import dataclass, replace

from gossamer import Agent, Fatal, TaskContext

PARAGRAPHS_MAX = 100

pipeline = Agent("pipeline")
analyst = Agent("analyst")


@dataclass
class Paragraph:
    summary: str
    keywords: list[str]


@dataclass
class Report:
    name: str
    paragraphs: list[Paragraph]
    is_published: bool = False


@analyst.capability("summarize", idempotent=True)
async def summarize(text: str) -> str:
    """Return the first sentence. This stands in for a language model, including its latency."""
    await asyncio.sleep(0.5)
    return re.split(r"(?<=[.!?]) ", " ".join(text.split()))[0][:200]


@analyst.capability("keywords", idempotent=True)
def keywords(text: str) -> list[str]:
    """Return the three most frequent long words."""
    return [word for word, _ in Counter(re.findall(r"\b\w{5,30}\b", text.lower())).most_common(3)]


@pipeline.task("paragraph", max_concurrency=2)
async def paragraph(ctx: TaskContext, text: str) -> Paragraph:
    """Ask two agents about one paragraph. Each answer is recorded, so a restart does not ask for it again."""
    call = pipeline.node.call
    summary = await ctx.step("summarize", call, "summarize", {"text": text})
    words = await ctx.step("keywords", call, "keywords", {"text": text})
    return Paragraph(summary, words)


async def split(blob: str) -> list[str]:
    """Return the paragraphs of an uploaded file. ``Fatal`` ends the task without another try."""
    try:
        text = (await pipeline.node.blobs.get(blob)).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise Fatal("the file is not text in UTF-8; upload a plain text file") from None
    texts = [each for each in re.split(r"\n\s*\n", text) if each.strip()]
    if not 1 <= len(texts) <= PARAGRAPHS_MAX:
        raise Fatal(f"the file has {len(texts)} paragraphs; upload one with 1 to {PARAGRAPHS_MAX}")
    return texts


async def publish(report: Report) -> None:
    """This stands in for something that must not happen twice, such as sending an email."""
    print(f"published {report.name!r}", flush=True)


@pipeline.task("document")
async def document(ctx: TaskContext, name: str, blob: str) -> Report:
    """Split a file, give each paragraph to a child task, and publish the report if a person approves it."""
    texts = await ctx.step("split", split, blob)
    children = [await ctx.submit(paragraph, {"text": text}, name=f"paragraph-{n}") for n, text in enumerate(texts)]
    report = Report(name, [])
    for done, child in enumerate(children, 1):  # they run concurrently, on any node
        report.paragraphs.append(await child)
        ctx.progress(done / len(children), f"{done} of {len(children)} paragraphs")
    if not await ctx.ask("Publish this report?", report, returns=bool, name="approval"):
        return report
    await ctx.once("publish", publish, report)
    return replace(report, is_published=True)
