"""Counts of how commits ended, by name and error, for the dashboard and for health."""
