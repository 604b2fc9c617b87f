"""The tables that record the state of distributed transactions, and the code that accesses them."""
