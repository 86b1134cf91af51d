"""The handles by which programs follow and steer a task."""
