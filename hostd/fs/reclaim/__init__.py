"""Gives disk space back: finds what is needed, and deletes garbage and spare copies."""
