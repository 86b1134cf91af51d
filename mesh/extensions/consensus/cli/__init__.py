"""The commands for voters, locks and keys."""
