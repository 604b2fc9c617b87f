"""Counters in ZooKeeper, and the amounts that transactions reserve on them. Requires kazoo."""
