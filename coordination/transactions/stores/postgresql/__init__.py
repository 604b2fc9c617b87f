"""The coordinator's store on PostgreSQL."""
