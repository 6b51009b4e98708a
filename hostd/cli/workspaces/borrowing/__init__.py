"""Lets a command in the container that has the GPUs behave as if hostctl had become it."""
