"""A real Kubernetes API server on loopback, over etcd. It has no machines, so no pod runs."""

import contextlib
import json
import os
import pathlib
import subprocess
import tempfile
from collections.abc import Iterator

from support.ports import free_ports
from support.waiting import until

KUBECTL = os.environ.get("KUBECTL", "kubectl")
START_SECONDS = 180


def write_kubeconfig(folder: pathlib.Path, port: int) -> pathlib.Path:
    trusted = str(folder / "apiserver.crt")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": trusted}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": "for-tests"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    path = folder / "kubeconfig"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
    path.chmod(0o600)
    return path


@contextlib.contextmanager
def api_server() -> Iterator[pathlib.Path]:
    """Yields its kubeconfig."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log = stack.enter_context((folder / "log").open("w"))

        def start(*command: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(command, stderr=log, cwd=folder))
            stack.callback(process.kill)
            return process

        client, peer, port = free_ports(3)
        store = f"http://127.0.0.1:{client}"
        start(
            "etcd", "--listen-client-urls", store, "--advertise-client-urls", store,
            "--listen-peer-urls", f"http://127.0.0.1:{peer}",
        )  # fmt: skip
        (folder / "tokens").write_text("for-tests,test,test,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", folder / "key"], check=True, stderr=log)
        server = start(
            "kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
            f"--secure-port={port}", f"--cert-dir={folder}", "--token-auth-file=tokens",
            "--service-account-key-file=key", "--service-account-signing-key-file=key",
            "--service-account-issuer=test", "--service-cluster-ip-range=10.96.0.0/24",
            "--disable-admission-plugins=ServiceAccount",  # no controller makes the accounts
        )  # fmt: skip
        config = write_kubeconfig(folder, port)
        ready = [KUBECTL, "--kubeconfig", config, "get", "--raw", "/readyz"]

        def log_tail() -> str:
            return (folder / "log").read_text()[-2000:]

        def answers() -> bool:
            assert server.poll() is None, f"the API server has ended: {log_tail()}"
            return subprocess.run(ready, capture_output=True, check=False).returncode == 0

        until(answers, "the API server is ready", START_SECONDS, pause=0.5, details=log_tail)
        yield config
