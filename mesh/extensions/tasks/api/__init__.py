"""The handles by which programs follow and control a task."""
