"""Storage for fenced values, which reject writes that carry an outdated fencing token.

This package has the store protocol, its Redis implementation and the code that selects a store.
"""
