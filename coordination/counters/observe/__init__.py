"""The background work of `manage.py concord observe` for counters.

It imports counter events, builds the dashboard's records from them, audits them and deletes old
ones.
"""
