"""Copying events from the stores' own streams into the `concord_event` table."""
