"""The PostgreSQL lock store. `functions.sql` describes its SQL functions."""
