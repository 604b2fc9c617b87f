"""Stores write-once registers (named values that are set only once) in PostgreSQL.

A database either holds the registers alone, or is one acceptor in a Paxos quorum.
"""
