"""Processes lock events in the background, for monitoring.

It updates the dashboard's lock tables, checks that conflicting holders never overlapped, and
deletes old history.
"""
