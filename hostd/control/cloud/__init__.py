"""What administrators do with cloud pools, and the controller's link to a leader."""
