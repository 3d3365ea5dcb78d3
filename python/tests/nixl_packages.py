"""NIXL and Dynamo, which tools/engine-environment keeps out of the path of all other tests."""

from manual_examples import ROOT

PACKAGES = str(ROOT / "build/nixl/packages")
# Otherwise UCX listens on every interface. With TCP, a frozen engine also holds up its transfers.
ON_LOOPBACK = {
    "UCX_TLS": "self,tcp",
    "UCX_NET_DEVICES": "lo",
    "VLLM_NIXL_SIDE_CHANNEL_HOST": "127.0.0.1",
}
