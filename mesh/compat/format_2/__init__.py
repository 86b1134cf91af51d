"""Imports the tasks of data format 2. No other code knows that format.

It needs the extension for tasks, which alone loads it.
"""
