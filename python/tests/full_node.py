"""A node without room: clients hold leases on all that it has."""

import contextlib
import itertools
import time

import terrace
from terrace import Status


@contextlib.contextmanager
def full(node):
    """Refuses objects of 16 KiB and more until the end of the with-statement."""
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
