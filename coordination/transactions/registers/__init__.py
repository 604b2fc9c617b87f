"""Stores whether a transaction commits or aborts in a register: a value written only once.

These registers are external to the coordinator's tables: in ZooKeeper, a PostgreSQL store or a
Paxos quorum. The first outcome that is written is final.
"""
