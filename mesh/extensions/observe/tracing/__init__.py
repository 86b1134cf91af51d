"""Traces: collects the spans that the members keep, and exports those of this node with OpenTelemetry.

``mesh.messaging.content.spans`` records spans, and ``mesh.extensions.tasks.journal.spans`` gives a task its
place in a trace.
"""
