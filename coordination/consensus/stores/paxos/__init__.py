"""Registers that a quorum of acceptors decides with Paxos."""
