"""Concord's Redis client, for single servers, Sentinel and Cluster.

Start reading at the `store` module.

redis-py loads on first use, so each module imports `redis` itself before any of its submodules.
Threads that enter the package through different submodules can deadlock.
"""
