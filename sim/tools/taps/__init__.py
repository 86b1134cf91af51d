"""Instrumentation (taps) that records what an app does, for the HTML report. It is installed only for a report."""
