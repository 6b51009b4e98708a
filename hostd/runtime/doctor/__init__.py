"""The checks that ``hostd doctor`` runs on a host."""
