"""The client side of write-migrate caches, in which a key can be owned by one process (node).

This package manages each process's ownership lease, and chooses the owners of keys.
"""
