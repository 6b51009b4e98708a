"""Volumes and host directories: how they are mounted in containers and committed."""
