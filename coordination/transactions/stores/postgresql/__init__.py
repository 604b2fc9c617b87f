"""The PostgreSQL storage of distributed transactions' state: their branches, votes and outcomes."""
