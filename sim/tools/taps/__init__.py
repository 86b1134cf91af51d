"""Observes what an app does, for the report. A run without a report pays nothing for this."""
