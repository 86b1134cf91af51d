"""What the simulator knows about the features in ``mesh/extensions``. A folder is loaded only if its feature is."""

__all__: list[str] = []
