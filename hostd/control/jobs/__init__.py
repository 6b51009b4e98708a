"""What the leader does for a request about jobs."""
