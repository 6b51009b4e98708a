"""The clouds that hostd launches instances in, behind one interface."""
