"""What an OCI runtime needs for one container: its bundle, root, control group and filters."""
