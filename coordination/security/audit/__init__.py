"""The audit log: an append-only, hash-chained record of operators' interventions."""
