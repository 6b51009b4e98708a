"""A host's one pool of processes, for work on many files, lines or entries (see DESIGN.md).

Callers use ``hostd.pool.processes.POOL``. This file imports nothing, so that a worker starts fast.
"""
