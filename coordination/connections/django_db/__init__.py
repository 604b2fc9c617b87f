"""Concord's use of Django's own database connections.

This package runs raw SQL on them, adds deadlines to ORM queries, and handles pools, replicas,
tenants and isolation levels. `patches` holds every monkeypatch of Django.
"""
