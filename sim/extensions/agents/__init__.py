"""Simulator support for agents: checkers and scenarios."""
