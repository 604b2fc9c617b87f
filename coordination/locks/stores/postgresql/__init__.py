"""The PostgreSQL lock store. Its SQL functions are installed by the migrations."""
