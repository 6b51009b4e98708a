"""What keeps the writers of a versioned volume in order: waits for last commits, and fences."""
