"""The directories of a host's store, on one or several disks. DESIGN.md has the rules."""
