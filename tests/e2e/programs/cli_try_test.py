"""`terrace try` against a scripted server, for faults that a real engine shows only by chance.
The tests in python/tests/package run it against vLLM and SGLang."""

import collections
import http.server
import json
import os
import pty
import socket
import ssl
import subprocess
import threading
import time
import unittest

from cli_harness import PROGRAMS, CliCase
from support.ports import closed_address

EXTERNAL = 'prompt_tokens_by_source_total{source="external_kv_transfer"}'
OWN = 'prompt_tokens_by_source_total{source="local_cache_hit"}'
for _name in ("VLLM_API_KEY", "OPENAI_API_KEY"):
    os.environ.pop(_name, None)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, reply = self.server.engine.reply(self.path, self.headers["Authorization"], body)
        self.send_response(status)
        self.end_headers()
        self.wfile.write((reply if isinstance(reply, str) else json.dumps(reply)).encode())

    do_POST = do_GET

    def log_message(self, *_):
        pass


class Engine:
    """A word is a token. A save ends three requests later, and a reset drops it until then."""

    kind, adapter, key, models = "vllm", True, None, ({"id": "m"},)
    context, block, capacity = 1000, 16, 3000
    starting = refusals = foreign = 0
    has_reset = resets_work = True
    save_counter, load_counter = "blocks_saved", "blocks_loaded"
    own_answer = loaded_answer = "right"

    def __init__(self, **script):
        self.replies, self.on_load = {}, lambda: None
        vars(self).update(script)
        self.own, self.stored, self.saving = {}, set(), [None] * 3
        self.paths, self.keys = [], set()
        self.counts = collections.Counter({OWN: 0, "terrace_blocks_loaded_total": 0})

    def reply(self, path, key, body):
        self.paths.append(path)
        self.keys.add(key)
        if len(self.paths) <= self.starting:
            return 503, "starting"
        if self.key and key != f"Bearer {self.key}":
            return 401, {"error": "Unauthorized"}
        routes = {
            "/v1/models": lambda: (
                200,
                {"data": [each | {"max_model_len": self.context} for each in self.models]},
            ),
            "/v1/completions": lambda: self.complete(json.loads(body)),
            {"vllm": "/metrics", "sglang": "/server_info"}.get(self.kind): self.describe,
        }
        if self.has_reset:
            routes["/flush_cache" if self.kind == "sglang" else "/reset_prefix_cache"] = self.reset
        return self.replies.get(path) or routes.get(path, lambda: (404, "Not Found"))()

    def describe(self):
        if self.kind == "sglang":
            return 200, {
                "max_total_num_tokens": self.capacity,
                "page_size": self.block,
                "hicache_storage_backend": "dynamic" if self.adapter else "file",
            }
        labels = f'block_size="{self.block}",kv_cache_size_tokens="{self.capacity}"'
        counts = {**self.counts, f'cache_config_info{{hash_block_size="None",{labels}}}': 1}
        return 200, "".join(
            f"vllm:{name} {count:e}\n"
            for name, count in counts.items()
            if self.adapter or "terrace" not in name
        )

    def reset(self):
        if self.refusals:
            self.refusals -= 1
            return (400, "busy") if self.kind == "sglang" else (200, {"success": False})
        if self.resets_work:
            self.own, self.saving = {}, [None] * 3
        return 200, {"success": True}

    def complete(self, request):
        prompt, answer, own, external = request["prompt"], "right", 0, 0
        tokens = len(prompt.split())
        if tokens + request["max_tokens"] > self.context:
            return 400, {"error": {"message": "too long"}}
        whole = (tokens - 1) // self.block * self.block
        if prompt in self.own:
            answer, own = self.own_answer, whole
        elif prompt in self.stored:
            self.counts[f"terrace_{self.load_counter}_total"] += whole // self.block
            if self.load_counter in ("blocks_loaded", "blocks_load_failed", "of_another"):
                answer, external = self.loaded_answer, whole
                self.on_load()
        saves = whole and not (own or external or "kv_transfer_params" in request)
        self.saving.append((prompt, whole // self.block) if saves else None)
        if saved := self.saving.pop(0):
            self.counts[f"terrace_{self.save_counter}_total"] += saved[1]
            if self.save_counter == "blocks_saved":
                self.stored.add(saved[0])
        self.own[prompt] = whole
        while sum(self.own.values()) > self.capacity:
            del self.own[next(iter(self.own))]
        self.counts.update(
            {
                "prompt_tokens_total": tokens + self.foreign,
                OWN: own,
                EXTERNAL: external + self.foreign,
                "terrace_blocks_loaded_total": self.foreign // self.block,
            }
        )
        events = [{"choices": [{"text": answer}]}, {"usage": {"prompt_tokens": tokens}}]
        if request.get("return_cached_tokens_details"):
            events += [{"sglext": {"cached_tokens_details": {"device": own, "storage": external}}}]
        return 200, "".join(f"data: {json.dumps(e)}\n\n" for e in events) + "data: [DONE]\n\n"


class TryTest(CliCase):
    def serve(self, host="127.0.0.1", tls=None, **script):
        class Server(http.server.HTTPServer):
            address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

        server = Server((host, 0), Handler)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        engine = server.engine = Engine(**script)
        engine.url = f"{f'[{host}]' if ':' in host else host}:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return engine

    def attempt(self, engine, *flags, **options):
        return self.run_json("try", engine.url, "--yes", *flags, **options)

    def refusal(self, url, *flags, **options):
        return self.run_json("try", url, *flags, code=2, **options)["error"]["message"]

    def closed_port(self):
        return self.enterContext(closed_address())

    def load_from_nvme(self):
        path = self.write_file(os.urandom(8).hex(), 5000)
        self.run_terrace("put", path)
        self.run_terrace("move", path, "--to", "nvme")
        return lambda: self.run_terrace("get", path, "-o", f"{path}.copy")

    def test_a_hit_has_its_tier_and_each_run_has_a_new_prompt(self):
        engine = self.serve(starting=1, refusals=2, on_load=self.load_from_nvme())
        said = self.run_terrace("try", engine.url, "--yes", "--tokens", 900)
        self.assertRegex(said.stdout, rb"Hit in Terrace +896 tokens from nvme\nAnswers +equal\n$")
        self.assertIn(b"to start ...", said.stderr)
        engine.on_load = lambda: None
        first = self.attempt(engine, "--tokens", 900)["first"]
        self.assertEqual((first["own_cache_tokens"], first["external_tokens"]), (0, 0))

    def test_nothing_is_sent_without_consent(self):
        engine = self.serve()
        for flags in ([], ["--displace-tokens", 9]):
            self.assertIn("--yes", self.refusal(engine.url, *flags))
        for typed, code in ((b"\n", 1), (b"no\n", 1), (b"Y\n", 0)):
            self.assertEqual(set(engine.paths), {"/v1/models", "/metrics"})
            keyboard, terminal = pty.openpty()
            os.write(keyboard, typed)
            command = [PROGRAMS / "terrace", "--node", self.node.name, "try", engine.url]
            done = subprocess.run(command, stdin=terminal, capture_output=True, check=False)
            os.close(keyboard)
            os.close(terminal)
            self.assertEqual(done.returncode, code, done.stderr)

    def test_urls_as_people_type_them(self):
        url = self.serve().url
        for typed in (f"HTTP://{url}/", f"{url}/v1/", f"{url}/v1/chat/completions"):
            self.assertIn(f"cache of http://{url} ", self.refusal(typed))
        for typed in ("/", "0", ":0/v1", f"ftp://{url}", f"me:secret@{url}"):
            self.assertIn("must be like", self.refusal(typed))
        self.assertIn("lists no model", self.refusal(f"{url}/docs"))
        self.assertIn("--wait", self.refusal(self.closed_port(), "--wait", 0))

    def test_ipv6(self):
        try:
            engine = self.serve("::1")
        except OSError:
            self.skipTest("this machine has no IPv6")
        self.assertIn("--yes", self.refusal(engine.url))

    def test_https(self):
        certificate, key = self.root / "server.pem", self.root / "server.key"
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ed25519",
                "-nodes",
                "-subj",
                "/CN=a",
                "-addext",
                "subjectAltName=IP:127.0.0.1",
                "-keyout",
                key,
                "-out",
                certificate,
            ],
            check=True,
            capture_output=True,
        )
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        url = f"https://{self.serve(tls=tls).url}"
        self.assertIn("--server-ca", self.refusal(url))
        self.assertIn("--yes", self.refusal(url, "--server-ca", certificate))

    def test_a_key_of_the_environment_goes_only_to_a_server_that_demands_one(self):
        locked, unlocked, variable = self.serve(key="k"), self.serve(), ("env", "OPENAI_API_KEY=k")
        self.assertIn("--api-key", self.refusal(locked.url, "--api-key", "x", before=variable))
        self.assertIn("--yes", self.refusal(locked.url, "--api-key", "k"))
        self.attempt(locked, before=variable)
        self.refusal(unlocked.url, before=variable)
        self.assertEqual(unlocked.keys, {None})

    def test_several_models(self):
        engine = self.serve(models=[{"id": "a"}, {"id": "b"}])
        for flags in ([], ["--model", "c"]):
            self.assertIn("--model: a, b", self.refusal(engine.url, *flags))
        self.assertEqual(self.attempt(engine, "--model", "b")["model"], "b")
        engine.models = [{"id": "a"}, {"id": "alias", "root": "a"}, {"id": "lora", "parent": "a"}]
        self.assertIn("--yes", self.refusal(engine.url))

    def test_the_prompt_fits_the_context_and_the_blocks(self):
        short = self.serve(context=128)
        self.assertEqual(self.attempt(short)["hit_tokens"], 96)
        self.assertIn("limit is 128", self.refusal(short.url, "--tokens", 500))
        hybrid = self.serve(context=50_000, block=5000, capacity=50_000)
        self.assertEqual(self.attempt(hybrid)["hit_tokens"], 10_000)

    def test_displacing(self):
        engine = self.serve(has_reset=False)
        self.assertGreater(self.attempt(engine)["displaced_tokens"], engine.capacity)
        # Too large to displace even if the first token seems to take only a microsecond.
        engine = self.serve(has_reset=False, capacity=1 << 36, context=128)
        self.assertRegex(self.refusal(engine.url, "--yes"), r"DEV_MODE=1.*--displace-tokens \d+")

    def test_the_first_token_has_all_of_the_servers_time(self):
        engine = self.serve(on_load=lambda: time.sleep(0.05))
        self.assertGreaterEqual(self.attempt(engine)["second"]["first_token_s"], 0.05)

    def test_a_refused_reset(self):
        engine = self.serve(refusals=1000)
        self.assertIn("refuses to empty", self.refusal(engine.url, "--yes", "--wait", 0))
        engine.replies["/reset_prefix_cache"] = 403, "only for administrators"
        self.assertIn("only for administrators", self.refusal(engine.url, "--yes"))

    def test_replies_that_are_no_answer(self):
        for reply, said in (
            ((200, "data: " + "[" * 100_000 + "\n"), "did not stream"),
            ((200, 'data: {"error": {"message": "it died"}}\n'), "it died"),
            ((400, {"error": {"message": "too long"}}), "lower --tokens"),
            ((308, ""), "to which it redirects"),
        ):
            engine = self.serve(replies={"/v1/completions": reply})
            self.assertIn(said, self.refusal(engine.url, "--yes"))

    def test_each_cause_of_a_miss(self):
        for cause, script in (
            ("no_connector", {"adapter": False, "save_counter": "none"}),
            ("no_counters", {"kind": "router"}),
            ("other_connector", {"load_counter": "of_another", "on_load": self.load_from_nvme()}),
            ("other_traffic", {"foreign": 640, "save_counter": "blocks_save_failed"}),
            ("own_cache", {"resets_work": False}),
            ("short_prompt", {"block": 2048}),
            ("not_worth_loading", {"load_counter": "tokens_not_worth_loading"}),
            ("load_failed", {"load_counter": "blocks_load_failed"}),
            ("lookup_failed", {"load_counter": "lookups_failed"}),
            ("save_failed", {"save_counter": "blocks_save_failed"}),
        ):
            with self.subTest(cause):
                said = self.attempt(self.serve(**script), code=1)
                self.assertEqual((said["cause"], said["hit_tokens"]), (cause, 0))
        engine = self.serve(load_counter="lookups_failed")
        said = self.attempt(engine, "--node", self.closed_port(), node=False, code=1)
        self.assertEqual(said["cause"], "node_down")

    def test_the_hits_of_other_requests_do_not_count(self):
        self.assertEqual(self.attempt(self.serve(foreign=640), "--tokens", 900)["hit_tokens"], 896)

    def test_a_node_must_confirm_a_hit_of_sglang(self):
        engine = self.serve(kind="sglang", refusals=1, on_load=self.load_from_nvme())
        self.assertEqual(self.attempt(engine, "--timeout-ms", 3000)["tiers"], ["nvme"])
        engine.on_load = lambda: None
        self.assertEqual(self.attempt(engine, "--timeout-ms", 3000, code=1)["cause"], "other_nodes")
        engine.adapter, engine.on_load = False, self.load_from_nvme()
        self.assertEqual(self.attempt(engine, code=1)["cause"], "other_connector")

    def test_another_answer_fails_unless_the_engines_own_hit_gives_it_too(self):
        for script, code in (({}, 1), ({"own_answer": "other"}, 0), ({"capacity": 0}, 1)):
            said = self.attempt(self.serve(loaded_answer="other", **script), code=code)
            self.assertFalse(said["answers_equal"])
            self.assertGreater(said["hit_tokens"], 0)


if __name__ == "__main__":
    unittest.main()
