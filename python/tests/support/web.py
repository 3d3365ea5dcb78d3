"""HTTP requests to the servers that tests start."""

import urllib.request

# Ignores the proxy that the environment may name, which cannot reach these servers.
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
