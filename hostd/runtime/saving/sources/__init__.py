"""What is read for each kind of directory, and how it is published."""
