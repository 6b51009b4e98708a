"""Makes locks on a versioned volume exclude other containers, and carry data (DESIGN.md)."""
