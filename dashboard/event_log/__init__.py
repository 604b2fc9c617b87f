"""Rows and queries for the event log that the observer writes."""
