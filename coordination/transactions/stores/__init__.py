"""The coordinator's tables, and the store that reads and writes them."""
