"""The steps that turn a machine into a host over SSH, and keep an instance alive."""
