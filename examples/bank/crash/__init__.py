"""Lets a visitor of the demo kill a transfer's process in mid-commit, and watch the recovery."""
