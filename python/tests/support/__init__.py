"""What all Python tests share: those of pytest, and the unittest scripts under tests/.

- `waiting` polls a condition until a deadline.
- `metrics` reads a server's page of Prometheus metrics.
- `ports` finds free ports, and holds closed ones.
- `servers` starts and stops a server that prints a ready line.
- `web` asks local HTTP servers without a proxy.

The unittest scripts run without installed packages, and also against builds without libterrace.so.
So this package imports only the standard library. Importing `terrace` would load that library.
"""
