"""What hostd asks of Linux directly: the features of its kernel, and calls of the C library."""
