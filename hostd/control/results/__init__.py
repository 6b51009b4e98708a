"""Shows what jobs have produced: the table of runs, their curves, and /jobs in workspaces."""
