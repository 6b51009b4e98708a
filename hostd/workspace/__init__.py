"""Workspaces on their host: the container, its lasting files, and commands that borrow GPUs."""
