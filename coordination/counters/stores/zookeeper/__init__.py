"""Counters and holds in ZooKeeper. Needs the optional kazoo package."""
