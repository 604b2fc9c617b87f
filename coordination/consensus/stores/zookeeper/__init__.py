"""Stores registers (values that can be set only once) in ZooKeeper. Needs kazoo.

ZooKeeper either stores the registers by itself, or is one of several Paxos acceptors.
"""
