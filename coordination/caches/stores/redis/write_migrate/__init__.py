"""Redis storage for write-migrate caches, in which only a key's current owner may change it."""
