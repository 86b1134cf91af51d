"""Backward compatibility with the programs and data of earlier releases."""
