"""Watches the lab's bucket or NAS, and collects its garbage."""
