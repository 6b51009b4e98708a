"""Apps, their deployments and schedules, and the calls of their functions."""
