"""Cache storage: values and journals in Redis, and the tables that accompany them in the
database.
"""
