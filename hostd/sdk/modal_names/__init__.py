"""The names and the behaviour that programs written for Modal expect."""
