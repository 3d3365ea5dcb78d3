"""Nodes without room."""

import contextlib
import itertools
import time

import terrace
from terrace import Status


def fill(node):
    """Stores twice as much as a node of 64 MiB holds, so that it must evict."""
    with terrace.Client(node.endpoint, deadline=30) as client:
        files = client.namespace("earlier", terrace.Fingerprint(model_id="files"))
        for number in range(128):
            files.put(files.raw_keys([b"%d" % number]), [bytes(1 << 20)]).wait()
        assert len(files.list().wait().entries) in range(32, 65)


@contextlib.contextmanager
def full(node):
    """Clients hold leases on all that the node has. So it refuses objects of 16 KiB and more until
    the end of the with-statement."""
    with terrace.Client(node.endpoint, deadline=30) as client:
        files = client.namespace("filler", terrace.Fingerprint(model_id="files"))
        names = itertools.count()
        for size in (1 << 20, 16 << 10):
            refused = 0
            while refused < 5:
                keys = files.raw_keys([b"%d" % next(names)])
                stored = files.put(keys, [bytes(size)]).wait()
                if stored.ok:
                    files.lookup(keys, lease=60).wait().check()
                else:
                    assert stored.status is Status.RESOURCE_EXHAUSTED, stored
                    refused += 1
                    time.sleep(0.02)
        yield
