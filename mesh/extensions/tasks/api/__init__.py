"""The handles by which programs follow and steer a task."""

__all__: list[str] = []
