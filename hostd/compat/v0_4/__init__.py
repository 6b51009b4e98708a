"""Code for the data that hostd 0.4.0 has left on its hosts."""
