"""The cluster's stored content: backups, checks, and what fills the disks."""
