"""Checks that the working tree stays compatible with the released commit."""

COMMIT = "f86c745"
