"""Batch jobs: the leader decides on them, hosts run their attempts. See DESIGN.md."""
