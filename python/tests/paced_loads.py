"""Lets a fault meet the load of a server. A load takes milliseconds. So the node gets a limit on
its speed, which a store uses up, and the load waits there for at most a second."""

from concurrent.futures import ThreadPoolExecutor

import terrace
from terrace.evaluation.vllm_server import metric_at

_WAITING = "terrace_server_paced_waiting"


def during_load(endpoint, metrics_port, ask, fault):
    """Returns ask(). Calls fault() when a load waits at the node, or else after the answer."""
    metrics = f"http://127.0.0.1:{metrics_port}"
    with terrace.Client(endpoint) as other, ThreadPoolExecutor(1) as thread:
        busy = other.namespace("busy", terrace.Fingerprint(model_id="any"))
        busy.put(busy.raw_keys([b"1"]), [bytes(8 << 20)], deadline=120)
        asked = thread.submit(ask)
        while not (metric_at(metrics, _WAITING, 'lane="load"') or asked.done()):
            pass
        fault()
        return asked.result()
