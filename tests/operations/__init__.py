"""The operations test: routine administration under load, in the simulator. Run it with scripts/operations."""
