"""Tells which tests use no server."""

FOLDERS = {"unit", "architecture"}


def is_serverless(path):
    """Return whether the tests at a path, relative to the project, use no server."""
    return not FOLDERS.isdisjoint(path.parts)
