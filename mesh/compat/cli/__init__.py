"""What the command line keeps for programs and data directories of earlier releases."""
