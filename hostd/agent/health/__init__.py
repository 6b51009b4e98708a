"""Probes of the disks and mounts of this host, and the conditions that follow from them."""
