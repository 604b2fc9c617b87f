"""Concord's ZooKeeper client, built on kazoo. The `store` module is the entry point."""
