"""How events and records are stored, read and pruned: as rows and as compact batches."""
