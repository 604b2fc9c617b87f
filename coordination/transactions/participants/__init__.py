"""Support for participants, the functions and services that do a distributed transaction's work.

This package has their registry, the context object that they receive, their circuit breakers and
the client for HTTP participants.
"""
