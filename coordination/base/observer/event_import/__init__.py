"""Copying events from the stores' own streams into the event log."""
