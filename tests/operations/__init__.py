"""The operations test: routine administration under load, compared with Redis. Run it with scripts/operations."""
