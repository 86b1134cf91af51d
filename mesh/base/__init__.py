"""What all layers of a node share: errors, the messages on a link, and small helpers."""
