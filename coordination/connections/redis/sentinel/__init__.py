"""Finds the primary of a Redis that Sentinel manages, and follows its failovers."""
