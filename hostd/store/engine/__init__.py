"""The parts of the store that order and apply commands, whatever these are about."""
