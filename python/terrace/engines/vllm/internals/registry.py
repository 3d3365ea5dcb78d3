"""Makes plug-ins known to vLLM by name. Each call may run twice."""


def register_connector(name: str, module: str) -> None:
    from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory

    if name not in getattr(KVConnectorFactory, "_registry", ()):
        KVConnectorFactory.register_connector(name, module, name)


def register_tier(name: str, module: str, kind: str) -> None:
    from vllm.v1.kv_offload.tiering.factory import SecondaryTierFactory

    if name not in getattr(SecondaryTierFactory, "_registry", ()):
        SecondaryTierFactory.register_tier(name, module, kind)
