"""The containers of functions on this host, and their channel to the leader."""
