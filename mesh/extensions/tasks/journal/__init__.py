"""The journal of a task: its entries (an event log), and the status that is computed from them."""
