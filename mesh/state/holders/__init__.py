"""Spaces that only some members hold: who they are, and how they exchange changes without the overlay."""
