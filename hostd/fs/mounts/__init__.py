"""Where an overlay differs from a plain directory, and what hostd does about that."""
