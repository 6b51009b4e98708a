"""Reads stored files from whichever host has them, without storing them on this one."""
