"""The demos of `python -m terrace demo` and of tools/demo."""
