"""Serves the metrics of a vLLM and of an SGLang with two ranks, whose counters grow steadily. The
tests of the real engines check that those have the same names and labels."""

import http.server
import itertools
import threading
import time

from engine_metrics import watched

JOB = "engines"
RANKS = 2
# Of each engine. Counters: their increase in a second.
VALUES = {
    "prompt_tokens_total": 10_000,
    "terrace_lookups_total": 50,
    "terrace_lookups_failed_total": 1,
    "terrace_loads_plain_total": 15,
    "terrace_loads_by_layer_total": 5,
    "terrace_loads_with_jump_total": 10,
    "terrace_loads_late_total": 2,
    "terrace_tokens_not_worth_loading_total": 1_000,
    "terrace_prefill_seconds_saved_total": 0.4,
    "terrace_document_tokens_loaded_total": 70,
    "terrace_blocks_second_save_total": 30,
    "terrace_blocks_second_save_late_total": 3,
    "terrace_nodes_known": 4,
    "terrace_nodes_up": 3,
}
TOKENS_LOADED = {"hbm": 0, "dram": 3_000, "nvme": 900, "shared": 100}
OF_FIRST_RANK = ("terrace_tokens_loaded_total", "terrace_prefill_seconds_saved_total")


def page(engine: str, seconds: float) -> str:
    values_of = {"tp_rank": list(map(str, range(RANKS))), "tier": list(TOKENS_LOADED)}
    lines = []
    for name, names in watched(engine).items():
        metric = name.removeprefix(f"{engine}:")
        for values in itertools.product(*(values_of.get(label, ["0"]) for label in names)):
            labels = dict(zip(names, values, strict=True))
            value = TOKENS_LOADED[labels["tier"]] if "tier" in labels else VALUES[metric]
            if metric in OF_FIRST_RANK and labels.get("tp_rank", "0") != "0":
                value = 0
            text = ",".join(f'{label}="{each}"' for label, each in labels.items())
            lines.append(f"{name}{{{text}}} {value * seconds if '_total' in name else value}\n")
    return "".join(lines)


class ImitatedEngine(http.server.ThreadingHTTPServer):
    def __init__(self, engine: str) -> None:
        began = time.time()

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                now = int(time.time() * 1000)  # so a slow scrape does not change a rate
                body = page(engine, now / 1000 - began).replace("\n", f" {now}\n")
                self.send_response(200)
                self.send_header("Content-Type", "text/plain; version=0.0.4")
                self.end_headers()
                self.wfile.write(body.encode())

            def log_message(self, *_: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
