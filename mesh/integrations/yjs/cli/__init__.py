"""The options that serve Yjs rooms."""
