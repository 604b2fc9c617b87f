"""Concord's Redis client, for single servers, Sentinel and Cluster. Start at `store`."""
