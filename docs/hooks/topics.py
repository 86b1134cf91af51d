"""A hook of MkDocs that begins the reference of ``Node`` with a table of its members by topic.

``tests/test_reference.py`` checks that the table has each public member once.
"""

from __future__ import annotations

from typing import Any

# Each topic with the page that teaches it, and its members. The most used come first.
TOPICS = {
    "[Starting and stopping](../guides/embedding.md)": "start stop running",
    "[Joining](../concepts/joining.md)": "join_state wait_for_members members retire",
    "This node": "name id mesh_name addresses is_loopback_only sign_token",
    "[Tables](../guides/tables.md) and [queries](../guides/queries.md)": "table duplicates sql live",
    "[Shared values](value-types.md)": "map list set counter text register flag bounded_counter multi_value",
    "Spaces and namespaces": "space spaces drop_space rejected_writes namespace",
    "[Blobs](../guides/blobs.md) and local storage": "blobs store",
    "[Messages](../guides/messages.md)": "send broadcast on_message request stream on off",
    "Topics and groups": "publish publish_many subscribe group",
    "Durable messages": "pending_letters dead_letters redeliver discard_letters",
    "[Agents](../guides/agents.md)": "add call call_each agents explain_call remote",
    "[Tasks](../guides/tasks.md)": "submit task tasks history",
    "[Locks, leaders and keys](../guides/consensus.md)": "lock leader kv voters",
    "[Outside agents](../integrations/external-agents.md)": "import_a2a import_mcp",
    "[Brokers](../integrations/brokers.md)": "bridge",
    "[Backups](../operations/backup.md)": "backup",
    "[Events and diagnosis](../guides/events-and-logs.md)": "events observe instrument metrics dropped explain",
    "Partitions in tests": "chaos_cut chaos_heal",
}


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    if page.file.src_uri != "reference/node.md":
        return markdown
    rows = ["| topic | members of `Node` |", "| --- | --- |"]
    for topic, members in TOPICS.items():
        links = (f"[`{name}`][gossamer.Node.{name}]" for name in members.split())
        rows.append(f"| {topic} | {', '.join(links)} |")
    table = "\n".join(rows)
    class_at = markdown.index("::: gossamer.Node\n")
    return f"{markdown[:class_at]}{table}\n\n{markdown[class_at:]}"
