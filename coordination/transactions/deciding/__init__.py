"""Commits that one of a block's own databases decides. `core.deciding` has the rules."""
