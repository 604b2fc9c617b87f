"""Tracks the live members of a hash ring in ZooKeeper, as ephemeral nodes."""
