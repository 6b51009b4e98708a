"""Code for the state, images, hosts and clients of hostd 0.1.0."""
