"""Makes the bundle: one archive with all that a host needs, and the install.sh that knows it."""
