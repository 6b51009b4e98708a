"""The magic ``%%hostd``, which runs the cell of a notebook in a container."""
