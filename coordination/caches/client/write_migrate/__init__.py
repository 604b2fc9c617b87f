"""The client side of write-migrate caches: node leases and the choice of a key's owner."""
