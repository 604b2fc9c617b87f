"""Storage for the values that `optimistic()` updates: the interface and its backends.

The package also has the table that selects the backend for a store.
"""
