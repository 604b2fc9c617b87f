"""Lets a visitor of the demo kill a transfer in mid-commit, leave a lock stuck, or lose tasks."""
