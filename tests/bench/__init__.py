"""Tests of the benches that need a checkout."""
