"""Partial spaces, which only some members hold: who these holders are, and how they exchange changes.

A *keeper* is a holder that was chosen to store the space. Any other holder has a copy only while it uses the space.
"""
