"""What the observer runs for counters: importer, read models, auditor and pruner."""
