"""The public API of caches: the three Django cache backends and their shared base classes."""
