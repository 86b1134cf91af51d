"""Migrates tasks from data format 2 (releases 0.2 and 0.3). No other code knows that format.

This package needs the tasks extension, which is its only user.
"""
