"""Uses a Redis server as one acceptor (voting member) of a Paxos quorum.

A single Redis server cannot store registers (write-once values) by itself.
"""
