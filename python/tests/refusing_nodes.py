"""Nodes and clients that fail while an adapter starts."""

import contextlib
import hashlib
from unittest import mock

import terrace
from terrace.local_node import LocalNode

_LIMIT = 8
_LOOPBACK = "--listen-host", "127.0.0.1"
# None of them means a wrong option when a namespace opens.
FAILURES = [terrace.Error(status, "as if by a node") for status in terrace.Status if status]
FAILURES += [ValueError("as if by a fault"), OSError("as if by the system")]


@contextlib.contextmanager
def node_with_room(namespaces):
    """Its tenant can create only so many more. The others hold files, so they cannot retire."""
    with LocalNode("--dram-bytes", "64MiB", "--namespaces-per-tenant-max", str(_LIMIT)) as node:
        with terrace.Client(node.endpoint) as client:
            for number in range(_LIMIT - namespaces):
                files = client.namespace(f"files-{number}", terrace.Fingerprint("any"))
                files.put(bytes(32), [bytearray(1)]).wait().check()
        yield node


def names_limit_and_cure(lines, *more):
    wanted = 'tenant "default"', f"namespaces-per-tenant-max = {_LIMIT}", "on all nodes", *more
    return any(all(each in line for each in wanted) for line in lines)


def node_with_token(folder):
    digest = hashlib.sha256(b"right").hexdigest()
    (config := folder / "node.toml").write_text(
        f'[[token]]\ntenant = "default"\nsha256 = "{digest}"\n'
    )
    return LocalNode("--dram-bytes", "64MiB", "--config", str(config), "--dev", "false", *_LOOPBACK)


def namespaces_fail(error):
    return mock.patch.object(terrace.Client, "_open", side_effect=error)
