"""Ways to make a Debian system, of which the base image consists."""
