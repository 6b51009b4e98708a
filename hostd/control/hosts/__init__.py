"""The cluster's hosts: membership, draining, upgrades and health checks."""
