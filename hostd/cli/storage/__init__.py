"""Commands that limit and free the space of the lab's store."""
