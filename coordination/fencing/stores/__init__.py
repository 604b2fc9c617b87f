"""The store protocol of fenced values, its Redis implementation, and the choice of a store."""
