"""Alerts an outage of the coordinator's database, which can hold no incident until it is back.

The processes cannot agree on an id during the outage, so they do it in advance. Each keeps reading
the number that the next outage's incident will have, and derives the alert's id from that number.
"""
