"""Demos and measurements. No module of the product imports them."""
