"""What is recorded of a task, and the status that follows from it."""
