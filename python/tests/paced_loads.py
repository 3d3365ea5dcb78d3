"""Lets a fault meet the load of a server. A load takes milliseconds. So the node gets a limit on
its speed, which a store uses up, and the load waits there for at most a second."""

from concurrent.futures import ThreadPoolExecutor

import terrace
from support.metrics import scrape

_WAITING = 'terrace_server_paced_waiting{lane="load"}'


def during_load(endpoint, metrics_port, ask, fault):
    """Returns ask(). Calls fault() when a load waits at the node, or else after the answer."""
    with terrace.Client(endpoint) as other, ThreadPoolExecutor(1) as thread:
        busy = other.namespace("busy", terrace.Fingerprint(model_id="any"))
        busy.put(busy.raw_keys([b"1"]), [bytes(8 << 20)], deadline=120)
        asked = thread.submit(ask)
        while not (scrape(metrics_port).total(_WAITING) or asked.done()):
            pass
        fault()
        return asked.result()
