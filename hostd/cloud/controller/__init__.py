"""The leader's loop that launches, leases and terminates cloud instances."""
