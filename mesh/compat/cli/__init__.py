"""Backward compatibility of the command line with the programs and data directories of earlier releases."""
