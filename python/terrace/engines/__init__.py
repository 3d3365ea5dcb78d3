"""Adapters that let inference engines keep their KV cache in Terrace.

Each engine has a folder, which imports its engine only when the engine imports it. `core` has what
the adapters share.
"""

from terrace.engines import released_paths

released_paths.install()
