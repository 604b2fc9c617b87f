"""Notices that a store has lost data, and remembers it until an operator acknowledges it."""
