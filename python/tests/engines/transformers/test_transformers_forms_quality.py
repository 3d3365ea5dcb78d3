"""KVzip's scores, the measurement of quality, and the commands `calibrate` and `quality`."""

import codecs
import copy
import gc
import json
import pathlib
import re
import subprocess
import sys

import manual_examples
import pytest
import torch
import transformers
from importance_rig import byte_tokenizer
from terrace.__main__ import main
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.transformers import model_client
from terrace.engines.transformers.cache import cache_of, kv_of
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance import method_of
from terrace.engines.transformers.importance.context import Context
from terrace.evaluation.quality import MODES, round_trips, tasks, upcast
from terrace.evaluation.quality.forms import measure
from terrace.evaluation.quality.prefill import Prefill
from terrace.forms import kvzip, texts
from test_transformers_documents import PATIENT

ROOT = pathlib.Path(__file__).parents[4]
TEXT = "".join(f"Line {i} has the square {i * i}.\n" for i in range(80))
SHORT = ("--tokens", "512", "--contexts", "1")


@pytest.fixture(scope="module")
def tokenizer():
    return byte_tokenizer()


def tiny(kind="llama", **settings):
    torch.manual_seed(1)
    config = transformers.AutoConfig.for_model(
        kind, vocab_size=256, hidden_size=64, intermediate_size=64, num_hidden_layers=2,
        num_attention_heads=4, num_key_value_heads=2, head_dim=32, initializer_range=0.1,
        max_position_embeddings=4096, **settings,
    )  # fmt: skip
    return transformers.AutoModelForCausalLM.from_config(config).eval().requires_grad_(False)


@pytest.fixture(scope="module")
def folder(tokenizer, tmp_path_factory):
    folder = tmp_path_factory.mktemp("model")
    tiny().bfloat16().save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    return str(folder)


@pytest.fixture
def run(capsys):
    def run(*arguments):
        code = main(list(map(str, arguments)))
        return code, *capsys.readouterr()

    return run


@pytest.mark.parametrize("piece", [2048, 40])
@pytest.mark.parametrize(
    "settings", [{}, {"kind": "mistral", "sliding_window": 150}, {"kind": "phi"}]
)
def test_kvzip_equals_the_attention_of_one_eager_pass(tokenizer, monkeypatch, settings, piece):
    monkeypatch.setattr(kvzip, "_PIECE_TOKENS", piece)
    model, tokens = tiny(**settings), tokenizer.encode(TEXT[:100])
    got = kvzip.kvzip_scores(model, tokenizer, tokens)
    assert model.config._attn_implementation == "sdpa"
    model.set_attn_implementation("eager")
    for at in range(0, 100, piece):
        again = tokenizer.encode(kvzip._PROMPT) + tokens[max(0, at - 8) : at + piece]
        layers = model(torch.tensor([tokens + again]), output_attentions=True).attentions
        want = torch.cat(layers)[:, :, 100:, :100].reshape(4, -1, 100).amax(1)
        torch.testing.assert_close(got[:, at : at + piece], want[:, at : at + piece])


def test_kvzip_takes_the_dropout_by_position_as_the_wrapper_of_kvpress_gives_it(
    tokenizer, monkeypatch
):
    model, tokens = tiny(), tokenizer.encode(TEXT[:50])
    want, attend = kvzip.kvzip_scores(model, tokenizer, tokens), kvzip._attention
    monkeypatch.setattr(
        kvzip, "_attention", lambda *given, dropout, **more: attend(*given, dropout, **more)
    )
    assert torch.equal(kvzip.kvzip_scores(model, tokenizer, tokens), want)


def test_kvzip_leaves_a_given_cache_as_it_was(tokenizer):
    model, tokens = tiny(), tokenizer.encode(TEXT[:50])
    cache = model(torch.tensor([tokens])).past_key_values
    before = copy.deepcopy(cache)
    got = kvzip.kvzip_scores(model, tokenizer, tokens, cache)
    torch.testing.assert_close(got, kvzip.kvzip_scores(model, tokenizer, tokens))
    assert torch.equal(cache.layers[1].keys, before.layers[1].keys)
    for wrong, message in (([], "at least one token"), ([1] * 3000, "the model has 4096")):
        with pytest.raises(ValueError, match=message):
            kvzip.kvzip_scores(model, tokenizer, wrong)
    with pytest.raises(ValueError, match="the cache has 50 tokens"):
        kvzip.kvzip_scores(model, tokenizer, tokens[1:], cache)


@pytest.mark.parametrize("heads", [4, 1])
def test_higher_scores_get_more_bits_from_a_node(node, monkeypatch, heads):
    monkeypatch.setattr(round_trips, "_SAVE_RING_BYTES", 128 << 10)  # less than the KV
    torch.manual_seed(1)
    kv, scores = torch.randn(2, 2, 160, 2, 64).bfloat16(), torch.rand(heads, 170)
    paged = round_trips.Paged(node.endpoint, KvShape(2, 2, 64, torch.bfloat16))
    with paged.client:
        got = paged.round_trip(kv, "hot", kvzip.for_save(scores, 16))
    errors = (got.kv.float() - kv.float()).square().mean(-1)[:, 1].mT.reshape(4, 160)  # of V
    for rows in (slice(at, at + 16) for at in range(16, 96, 16)):  # between the exact ends
        ranked = errors[:, rows].flatten()[scores[:, rows].expand(4, 16).flatten().argsort()]
        # Two bits are 16 times. A little less than half gets more, which pays for the marks.
        assert ranked[:32].mean() > 8 * ranked[36:].mean() > 0


def test_one_pass_predicts_as_a_pass_for_each_part_does(tokenizer):
    model, text = tiny(), tokenizer.encode(TEXT)
    task, decoder = tasks.plant(tokenizer, text, 512, seed=3), Decoder(model)
    context, (continuation, *questions) = tokenizer.decode(task.context), task.parts
    assert len(task.context) == 512
    assert tokenizer.decode(task.context[-60:] + continuation.tokens) in TEXT
    assert len(questions) == 8
    for part in questions:
        assert tokenizer.decode(part.tokens).removeprefix("\nFrom the table:") in context[16:-64]
        assert re.fullmatch(r"\d{4,5}", tokenizer.decode(part.tokens[part.given :]))
    kv = kv_of(decoder, task.context)
    kv[:, 0] = decoder.rope(0, 512)(kv[:, 0])
    for part, got in zip(task.parts, tasks.predict(model, task, cache_of(kv)), strict=True):
        logits = model(torch.tensor([task.context + part.tokens])).logits[0]
        want = logits[511 + part.given : -1].log_softmax(-1)
        torch.testing.assert_close(got, want, atol=1e-4, rtol=0)


def test_a_grade():
    task = tasks.Task([], [tasks.Part(each, 1) for each in ([0, 0, 0], [0, 1, 1], [0, 1, 0])])
    first, second = [0.75, 0.25], [0.25, 0.75]
    exact = [torch.tensor([first, first]).log()] * 3
    got = [torch.tensor(each).log() for each in ([first, second], [second] * 2, [second] * 2)]
    grade, kl = tasks.grade(task, got, exact), 0.5 * 1.0986123  # ln 3
    assert (grade.kl, grade.answer_kl) == pytest.approx((kl / 2, kl))
    assert (grade.top1, grade.right) == (0.5, 1)


def test_texts_take_turns_and_short_ones_are_joined(tokenizer):
    runs = texts.windows(tokenizer, ["a" * 30, "bb", "c" * 12, "dddddd"], 10, 9)
    assert list(map(tokenizer.decode, runs)) == [
        "a" * 10,
        "c" * 10,
        "bb\n\ndddddd",
        *["a" * 10] * 2,
    ]


def test_the_default_texts_of_calibration_and_measurement_differ():
    calibration = "".join(texts.default_texts("calibration"))
    for text in texts.default_texts("quality"):
        assert len(text) > 10_000
        assert sum(text[at : at + 200] in calibration for at in range(0, 10_000, 200)) == 0


def test_a_text_is_the_same_however_it_was_saved(tmp_path):
    (tmp_path / "a.txt").write_bytes(codecs.BOM_UTF8 + "Grüße\r\nzwei\r\n".encode())
    (tmp_path / "b.txt").write_text("Grüße\nzwei", "utf-16")
    (tmp_path / "c.jsonl").write_text(json.dumps({"text": "Grüße\nzwei"}))
    assert texts.read_texts([tmp_path]) == ["Grüße\nzwei"] * 3


def test_quality_of_all_modes(run, folder):
    code, out, log = run("quality", folder, "--tokens", 512, "--contexts", 2, "--json")
    report = json.loads(out)
    rows = {row["mode"]: row for row in report["rows"]}
    assert (code, list(rows), report["questions"]) == (0, list(MODES), 16)
    assert "context 2 of 2" in log
    for mode, row in rows.items():
        lossless = mode in ("plain", "exact")
        assert row["identical"] == lossless == (row["kl"] == 0) == (row["v_error"] == 0)
    assert rows["plain"]["bits"] == 16 > rows["exact"]["bits"] > 11
    for mode in ("hot", "hot-kvzip", "hot-kvzip-token"):
        assert 5.5 <= rows[mode]["bits"] < 5.7 < rows[mode]["bits_with_ends"]
    assert len({rows[mode]["v_error"] for mode in ("hot", "hot-kvzip", "hot-kvzip-token")}) == 3
    assert 3 < rows["small"]["bits"] < 3.3
    assert rows["small"]["bits_with_ends"] == pytest.approx((80 * 16 + 432 * 3.2) / 512, abs=0.15)


def test_quality_of_methods(run, folder, tmp_path):
    file, common = tmp_path / "tiny.safetensors", ("--tokens", 512, "--contexts", 1, "--json")
    code, out, _ = run("train", folder, file, "--tokens", 128, "--contexts", 1, "--json")
    assert (code, json.loads(out)["bytes"]) == (0, file.stat().st_size)
    methods = ("--methods", "hae, Lexico,specache", "--trained", file)
    code, out, _ = run("quality", folder, *common, *methods, "--budgets", "1,25%")
    report = json.loads(out)
    rows = {(row["method"], row["budget"]): row for row in report["methods"]}
    assert (code, len(rows), [row["mode"] for row in report["rows"]]) == (0, 6, ["fp8", "hot"])
    for name in ("hae", "lexico", "specache"):
        assert rows[name, 1]["kl"] < 1e-3 < rows[name, 0.25]["kl"]
    hae, lexico, specache = (rows[name, 0.25]["costs"] for name in ("hae", "lexico", "specache"))
    assert 0.25 < hae["read"] < 0.28
    assert 0.25 < hae["memory"] < 0.5
    assert lexico["read"] > hae["read"] + 0.75 * 64 / 128
    assert specache["read_per_token"] > hae["read_per_token"] == 0

    long = ("--methods", "streaming-llm,evict-h2o", "--generated", 384, "--step", 16)
    code, out, _ = run("quality", folder, *common[:-1], *long, "--budgets", 0.25)
    cells = {line.split()[1]: line.split("|") for line in out.splitlines() if "|" in line}
    assert (code, list(cells)[2:5]) == (0, ["exact", "fp8", "hot"])
    assert float(cells["evict-h2o"][7]) < 0.6 * float(cells["streaming-llm"][7])  # memory


def test_methods_report_each_context_and_free_their_save_rings(run, folder, monkeypatch):
    def rings():
        return pathlib.Path("/proc/self/maps").read_text().count("terrace-save-ring")

    monkeypatch.setattr(model_client, "_SAVE_RING_BYTES", 16 << 20)
    gc.collect()
    before, options = rings(), ("--modes", "fp8", "--methods", "kvpr", "--budgets", 0.25)
    code, out, log = run("quality", folder, *SHORT, "--contexts", 2, *options, "--upcast", "--json")
    (row,) = json.loads(out)["methods"]
    assert (code, rings()) == (0, before)
    assert re.findall(r"kvpr at 25 %: KL (\S+)", log) == [f"{x:.4f}" for x in row["kl_by_context"]]
    assert len(row["kl_by_context"]) == 2
    assert row["kl"] < 1e-3


@pytest.mark.parametrize(
    ("name", "reused"), [("kvzip-plain+zsmerge", 1), ("kvzip", 1), ("snapkv", 0)]
)
def test_a_method_gets_the_same_result_from_the_shared_prefill(folder, tokenizer, name, reused):
    model = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    decoder, task = Decoder(model), tasks.plant(tokenizer, tokenizer.encode(TEXT), 512, seed=3)
    kv = kv_of(decoder, task.context).clone()
    kv[:, 0] = decoder.rope(0, 512)(kv[:, 0])
    score, passes = method_of(name).score, []
    model.model.embed_tokens.register_forward_hook(lambda *_: passes.append(1))
    with torch.no_grad():
        want, alone = score.scores(Context(decoder, tokenizer, task.context)), len(passes)
        with Prefill(task, kv, 7.0, []).reused(decoder) as saved:
            got = score.scores(Context(decoder, tokenizer, task.context))
    torch.testing.assert_close(got, want)
    assert (saved, len(passes)) == ([7.0] * reused, 2 * alone - reused)


def test_upcast_products_are_rounded_once(monkeypatch):
    monkeypatch.setattr(upcast, "_TILE_VALUES", 200)
    torch.manual_seed(1)
    # Sums of small integers are exact in float32 in any order, but not in bfloat16.
    x, weight, bias, keys = (
        torch.randint(-30, 30, shape).bfloat16()
        for shape in ((2, 3, 9, 40), (13, 40), (13,), (2, 3, 40, 5))
    )
    for product, operands in (
        (torch.nn.functional.linear, (x, weight, bias)),
        (torch.nn.functional.linear, (x, weight)),
        (torch.matmul, (x, keys)),
        (torch.matmul, (x, keys[:1, :1])),
    ):
        with torch.profiler.profile(record_shapes=True) as profile, upcast.Upcast():
            got = product(*operands)
        assert torch.equal(got, product(*(each.double() for each in operands)).bfloat16())
        products = [each for each in profile.events() if each.name.endswith("mm")]
        assert {each.input_dtypes[0] for each in products} == {"float"}


def test_quality_fails_if_exact_changes_one_bit(run, folder, monkeypatch):
    round_trip = round_trips.Paged.round_trip

    def faulty(*arguments):
        loaded = round_trip(*arguments)
        loaded.kv.view(torch.int16)[0, 0, 0, 0, 0] ^= 1
        return loaded

    monkeypatch.setattr(round_trips.Paged, "round_trip", faulty)
    code, out, log = run("quality", folder, *SHORT, "--modes", "exact,fp8")
    assert code == 1
    assert "exact must give back every bit" in log
    assert re.search(r"\| fp8 +\| 8.00 +\| 8.00 .*\| 1.00 ", out)


def test_calibrate_and_the_program_of_the_manual(run, folder, own_node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TERRACE_ENDPOINTS", own_node.endpoint)
    pathlib.Path("handbook.txt").write_text(TEXT[:600])
    code, out, _ = run("calibrate", folder, *SHORT)
    assert code == 0
    assert re.match(r"version 1 .* 3.1 bits .* 512 tokens\n.* pinned in memory only", out)
    code, out, _ = run("calibrate", folder, "handbook.txt", *SHORT, "--update", "--json")
    assert (code, json.loads(out)["version"]) == (0, 2)

    program = manual_examples.programs("docs/engines/compression.md")[1]
    program = program.replace("HuggingFaceTB/SmolLM2-135M-Instruct", folder)
    program = program.replace("README.md", "handbook.txt")
    program = program.replace('"127.0.0.1:7410"', f'"{own_node.endpoint}", **PATIENT')
    first, second = {"PATIENT": PATIENT}, {"PATIENT": PATIENT}
    exec(program, first)
    exec(program, second)
    assert first["answer"].loaded_tokens == 0
    assert second["answer"].loaded_tokens > 600
    assert second["rag"].store.version.basis.digest.hex() == json.loads(out)["digest"]

    own_node.kill()
    code, _, log = run("calibrate", folder, *SHORT)
    assert (code, "UNAVAILABLE" in log or "no node" in log, "context 1" in log) == (1, True, False)


def test_wrong_input_gets_a_message(run, folder, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("TERRACE_ENDPOINTS", raising=False)
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    for name, data in (("short", b"few words"), ("empty", b""), ("binary", b"\xff\0\1")):
        pathlib.Path(name).write_bytes(data)
    for arguments, message in (
        (("quality", folder, "absent"), "absent: No such file"),
        (("quality", folder, "empty"), "empty: it has no text"),
        (("quality", folder, "binary"), "binary: it is not text in UTF-8; convert it\n"),
        (("quality", folder, "short"), "a context needs 1024"),
        (("quality", folder, "--tokens", 100), "a multiple of 16 up to 3968"),
        (("quality", folder, "--tokens", 128), "cannot hold the facts"),
        (("quality", folder, "--bits", 9), "bits is 9"),
        (("quality", folder, "--plot", "a.txt"), "one of .png"),
        (("quality", folder, "--plot", "a.png"), "pip install matplotlib"),
        (("quality", tmp_path), "cannot load"),
        (("calibrate", folder), "--endpoints"),
        (("quality", folder, "--methods", "kvzap"), "join some of streaming-llm"),
        (("quality", folder, *SHORT, "--methods", "lexico", "--trained", "short"), "no result of"),
        (("quality", folder, *SHORT, "--methods", "hae", "--generated", 500), "128 must be left"),
        (("train", folder, "short"), "name a new .safetensors file"),
        (("train", folder, "a.safetensors", "--tokens", 64), "it needs 128"),
    ):
        code, out, log = run(*arguments)
        assert (code, out) == (2, "")
        assert message in log


def test_the_commands_say_that_they_need_torch():
    """-S hides all installed packages."""
    command = [sys.executable, "-S", "-m", "terrace", "quality", "any"]
    done = subprocess.run(command, cwd=ROOT / "python", capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "pip install torch transformers" in done.stderr


def test_sizes_and_errors_on_a_real_model():
    """One short context. `python -m terrace quality` gives the figures of the manual."""
    name = "HuggingFaceTB/SmolLM2-135M-Instruct"
    model = transformers.AutoModelForCausalLM.from_pretrained(name)
    calibration = [text[:1800] for text in texts.default_texts("calibration")[:2]]
    exact, hot, small = measure(
        model, transformers.AutoTokenizer.from_pretrained(name), modes=["exact", "hot", "small"],
        contexts=1, tokens=320, calibration=calibration,
    ).rows  # fmt: skip
    assert exact.identical
    assert 16 / exact.bits >= 1.37
    assert hot.bits == pytest.approx(5.5, abs=0.01)
    assert hot.k_error < 0.025
    assert hot.v_error < 0.14
    assert 16 / small.bits >= 5
    assert max(hot.kl, small.kl) < 0.05
