"""Images and builds: finding, deleting and expiring them."""
