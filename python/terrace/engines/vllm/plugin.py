"""What vLLM calls in each of its processes: the entry point "vllm.general_plugins"."""

import logging

from terrace.engines.vllm.internals.registry import register_connector, register_tier

TIER = "terrace"
CONNECTOR = "TerraceConnector"


def register() -> None:
    """Makes the KV connector and the secondary tier known to vLLM by name. May run twice. Never
    raises, because vLLM would not start."""
    for what, arguments in (
        (register_connector, (CONNECTOR, "terrace.engines.vllm.connector")),
        (register_tier, (TIER, "terrace.engines.vllm.tier", "TerraceTier")),
    ):
        try:
            what(*arguments)
        except Exception as error:
            logging.getLogger("terrace").warning(
                "Terrace: this release of vLLM is not supported: %s: %r", what.__name__, error
            )
