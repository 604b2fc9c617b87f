"""The transaction list and the detail page of a transaction."""
