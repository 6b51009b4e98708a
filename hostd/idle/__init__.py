"""Gives back the threads and the memory that finished work has left behind. See DESIGN.md."""
