"""Protects database rows from writes by a former holder of a lock (fencing).

These modules check fencing tokens on writes and cascading deletes, detect lost updates, and report
the writes that were rejected.
"""
