"""Reads curves and final values from what a job prints and writes."""
