"""Storage for write-once registers, including Paxos acceptors, with one package per technology.

The `backends` module selects the implementation for a configured store.
"""
