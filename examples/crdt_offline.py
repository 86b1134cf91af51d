"""Two CRDT documents are edited independently and then merged, without a network or a server.

Run it: ``python examples/crdt_offline.py``
"""

from gossamer.crdt import Change, Document

laptop = Document("laptop")
phone = Document("phone")

# On the laptop, before the journey.
laptop.register("title").set("Groceries")
laptop.set("list").add("bread")
laptop.set("list").add("milk")
laptop.map("notes")["bread"] = "the dark one"
phone.apply(laptop.changes_since(phone.clock))

# Both replicas keep writing while they are disconnected.
laptop.set("list").discard("milk")
laptop.counter("visits").increment()
laptop.delete("notes")
with phone.transaction():  # applied atomically
    phone.set("list").add("milk")  # this add wins over the laptop's concurrent removal
    phone.set("list").add("eggs")
    phone.counter("visits").increment(2)
    phone.map("notes")["eggs"] = "six"

# They synchronize. Changes are sent as bytes, and may arrive in any order.
to_phone = [change.encode() for change in laptop.changes_since(phone.clock)]
to_laptop = [change.encode() for change in phone.changes_since(laptop.clock)]
for event in phone.apply(Change.decode(raw) for raw in reversed(to_phone)):
    print("phone sees", event.key, "=", event.value)
for event in laptop.apply(Change.decode(raw) for raw in to_laptop):
    print("laptop sees", event.key, "=", event.value)

assert laptop.value == phone.value == {
    "list": ["eggs", "milk", "bread"],  # in canonical order: shorter text first
    "notes": {"eggs": "six"},
    "title": "Groceries",
    "visits": 3,
}  # fmt: skip
assert laptop.digest() == phone.digest()
print("they agree:", laptop.value)
