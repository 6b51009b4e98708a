"""The state of jobs, and of the attempts of all lasting work."""
