"""The command ``gossamer dask``, and the settings of a machine."""
