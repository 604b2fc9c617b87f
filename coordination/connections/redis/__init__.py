"""Concord's Redis client, for single servers, Sentinel and Cluster.

Start reading at the `store` module.
"""
