"""Cache monitoring: the staleness auditor, its read models and the log of operator actions."""
