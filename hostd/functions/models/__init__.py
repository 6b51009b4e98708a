"""What the pool of a served model does differently: its engines batch and queue by themselves."""
