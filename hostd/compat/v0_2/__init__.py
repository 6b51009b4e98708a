"""Code for the state, containers, hosts and clients of hostd 0.2.0."""
