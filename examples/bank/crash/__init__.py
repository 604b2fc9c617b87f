"""Lets a visitor of the demo kill a transfer in mid-commit, or leave a lock stuck."""
