"""The variables in which ``hostctl gpu run`` and hostd describe a command's launcher."""

GPU_RUN_TICKET = "HOSTD_GPU_RUN_TICKET"
"""Every request for a launcher has it. It keeps a place in the queue, or is empty at first."""
GPU_RUN_TERMINAL = "HOSTD_GPU_RUN_TERMINAL"
"""The caller's terminal, which the command shall have as /dev/tty."""
GPU_RUN_GRACE = "HOSTD_GPU_RUN_GRACE_S"
"""The host's grace period."""
CLIENT_GONE = "its client has gone"
"""The reason with which hostd ends a shell whose client has been silent for too long.

The error that reports this end has the field ``is_client_gone``.
"""
