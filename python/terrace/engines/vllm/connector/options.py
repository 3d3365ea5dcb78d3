"""The connector's options: `kv_connector_extra_config` of vLLM's --kv-transfer-config."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from terrace.engines.core import options as adapters
from terrace.engines.core.documents.methods import DEFAULT_METHOD, METHODS
from terrace.engines.core.documents.plan import finds_by_content
from terrace.engines.core.documents.separator import SEPARATOR_RULE, is_separator
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.features import Features
from terrace.engines.core.identity.settings import ignored_options
from terrace.engines.core.runs import RUN_TOKENS, RUN_TOKENS_CHECK
from terrace.engines.vllm.internals import needs
from terrace.hot_cold import KV_FORMS

_ACCESS = ("both", "store", "load", "kv_role")
_ACCESS_OF_ROLE = {"kv_producer": "store", "kv_consumer": "load"}
_SECONDS = (lambda value: type(value) in (int, float) and 0 <= value <= 3600, "0 to 3600 seconds")

# For each option: its check, and what that wants.
_OWN: dict[str, tuple[Callable[[Any], bool], str]] = {
    "staging_mib": adapters.whole(0, adapters.MIB_MAX),
    "load_ring_mib": adapters.whole(1, adapters.MIB_MAX),
    "document_mib": adapters.whole(1, adapters.MIB_MAX),
    "kv_form": (lambda value: value in KV_FORMS, f"one of {', '.join(KV_FORMS)}"),
    "role": (lambda value: value in ("", "prefill", "decode"), '"prefill" or "decode"'),
    "prefill_deadline": _SECONDS,
    "announced_blocks": adapters.whole(0, 1 << 26),
    "run_tokens": RUN_TOKENS_CHECK,
    "head_groups": adapters.whole(1, 64),
    "access": (lambda value: value in _ACCESS, f"one of {', '.join(_ACCESS)}"),
    "host_node": (lambda value: isinstance(value, str), "a node's id or HOST:PORT"),
    "layerwise": adapters.FLAG,
    "always_load": adapters.FLAG,
    "claims": adapters.FLAG,
    "side_pass": adapters.FLAG,
    "allow_untested_release": adapters.FLAG,
    "layer_inputs": (lambda value: type(value) is bool or value == "auto", 'true, false or "auto"'),
    "document_reuse": adapters.FLAG,
    "document_separator": (lambda value: value == "" or is_separator(value), SEPARATOR_RULE),
    "document_repair": (lambda value: value in list(METHODS), f"one of {', '.join(METHODS)}"),
    "document_variants": (lambda value: type(value) is int and 1 <= value <= 16, "1 to 16"),
    "document_generators": (
        lambda value: isinstance(value, str),
        "addresses of vLLM servers, separated by commas",
    ),
    "document_wait": _SECONDS,
    "auxiliary_model": (lambda value: isinstance(value, str), "a model's name or folder"),
    "test_device": adapters.TEST_DEVICE,
}


@dataclass(frozen=True)
class Options:
    """The common options of all engines, and those of this connector."""

    common: adapters.Options
    # Pinned memory for blocks on their way to the nodes. 0: as much as three steps of the model
    # compute and two runs, at most 4 GiB. Blocks that do not fit are stored later.
    staging_mib: int = 0
    # False: a request starts when its blocks are there. True: it starts at once, and each layer
    # waits for its own blocks. Then a node that stops answering delays the whole batch, by
    # load_deadline at most. None: by layer where the measured rates promise a gain.
    layerwise: bool | None = None
    # Pinned memory for blocks on their way to the engine. Loads of any length stream through it.
    load_ring_mib: int = 256
    # True: load what is stored, also if computing it seems faster.
    always_load: bool = False
    # "test" or "test:MS": an engine on a CPU runs over the library's test device. "cuda:N": over a
    # stand-in for NVIDIA's driver.
    test_device: str = ""
    # Whether the connector may run the model itself. None: only for requests with documents.
    side_pass: bool | None = None
    # Whether to store and load layer inputs where they are smaller than KV. "auto": while the link
    # is so slow that they pay. They need side_pass, which this option turns on if it is given.
    layer_inputs: bool | str = "auto"
    # True: every prompt reuses the ingested documents that it contains, approximately.
    document_reuse: bool = False
    # Every prompt with this text reuses the documents between its occurrences, approximately.
    document_separator: str = ""
    document_repair: str = DEFAULT_METHOD  # of requests that name none
    document_mib: int = 2048  # of host memory, for the documents that requests are storing
    document_variants: int = 3  # of each document, for "cachecraft"
    # vLLM servers that ingest the missing documents of requests that have waited so many seconds.
    document_generators: str = ""
    document_wait: float = 0.5
    auxiliary_model: str = ""  # for "cacheclip"
    kv_form: str = "plain"  # or a form of a coded namespace
    # For routers that pass no kv_transfer_params: the engine takes this part in every request.
    role: str = ""
    # Seconds that decode waits for the next block of prefill, or a request for its generators.
    prefill_deadline: float = 1.0
    announced_blocks: int = 1 << 18  # that the scheduler remembers for KV events. 0: no events
    host_node: str = ""  # whose blocks it announces. Empty: the nodes of this host
    ignore_options: Sequence[str] = ()  # further options of vLLM that do not change the KV
    run_tokens: int = RUN_TOKENS  # at most so many are stored as one object. 0: each block is one
    # The tensor-parallel sizes that divide this number share KV. 1: one object for each rank.
    head_groups: int = 8
    access: str = "both"  # or only "store", or only "load"
    allow_untested_release: bool = False  # True: it gets all features whose names it has
    # False: a full node keeps its copies of the prompts that vLLM's own cache has.
    claims: bool = True

    @property
    def approximate(self) -> bool:
        """Any block in the engine's cache may depend on a hot part, so none is stored as exact."""
        return self.kv_form == "hot"

    @property
    def needs_side_passes(self) -> bool:
        """So their probation begins with the engine, not with the first request for documents."""
        return bool(self.side_pass) or self.document_reuse

    @property
    def form(self) -> str:
        """For the client's calls. Plain namespaces ignore it."""
        return "exact" if self.kv_form == "plain" else self.kv_form

    @staticmethod
    def read(given: Mapping[str, Any], kv_role: str = "kv_both") -> Options:
        """ValueError names an option that does not exist, or a wrong value."""
        own = {name: given[name] for name in _OWN if name in given}
        for name, value in own.items():
            adapters.check_option(name, value, _OWN[name])
        if own.get("layer_inputs"):
            own.setdefault("side_pass", True)
        if own.get("access") == "kv_role":
            own["access"] = _ACCESS_OF_ROLE.get(kv_role, "both")
        if (own.get("role"), own.get("access")) in (("prefill", "load"), ("decode", "store")):
            raise ValueError(
                f"Terrace: an engine with the role {own['role']} cannot only {own['access']}; "
                'set access to "both"'
            )
        method = own.get("document_repair", DEFAULT_METHOD)
        if own.get("document_reuse") and not finds_by_content(method):
            raise ValueError(
                f"Terrace: the document_repair {method} uses no ingested documents, so "
                "document_reuse would find none; choose another method"
            )
        rest = {name: value for name, value in given.items() if name not in _OWN}
        own["ignore_options"] = ignored_options(rest.pop("ignore_options", ()))
        return Options(adapters.read_options(rest, also=(*_OWN, "ignore_options")), **own)

    def features(self) -> Features:
        """Without those that the options turn off."""
        features = Features()
        for off, why, names in (
            (self.access == "store", "access is store", needs.OF_LOADS),
            (self.access == "load", "access is load", (needs.SAVES, needs.CLAIMS)),
            (not self.claims, "claims is false", (needs.CLAIMS,)),
            (self.kv_form != "plain", f"kv_form is {self.kv_form}", (needs.CLAIMS,)),
            (bool(self.side_pass), "side_pass is true", (needs.CLAIMS,)),
            (bool(self.layerwise), "layerwise is true", (needs.CLAIMS,)),
            (self.head_groups == 1, "head_groups is 1", (needs.SIZES,)),
            (self.side_pass is False, "side_pass is false", needs.OF_SIDE_PASS),
            (not self.side_pass, "side_pass is not set", (needs.BESIDE, needs.INPUTS)),
            (self.always_load, "always_load is true", (needs.JUMPS, needs.BESIDE)),
            (not self.layer_inputs, "layer_inputs is false", (needs.INPUTS,)),
            (self.approximate, "hot parts are smaller", (needs.INPUTS,)),
            (self.layerwise is False, "layerwise is false", (needs.BY_LAYER,)),
            (self.always_load and not self.layerwise, "always_load is true", (needs.BY_LAYER,)),
            (self.kv_form == "plain", "kv_form is plain", (needs.CODED,)),
            (not self.run_tokens, "run_tokens is 0", (needs.RUNS,)),
            (not self.announced_blocks, "announced_blocks is 0", (needs.EVENTS,)),
        ):
            features.turn_off(why if off else "", *names, chosen=True)
        return features

    def connect(self, **device: Any) -> EngineClient:
        """A client. It waits a second for the nodes: the engine starts without them, too. Raises
        OptionError or terrace.Error."""
        return EngineClient(self.common, open_timeout=1.0, **device)
