"""Concord's ZooKeeper client, built on kazoo. Start at `store`."""
