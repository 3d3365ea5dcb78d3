"""Goal: a node and a controller of this build open the data of each release, and lose nothing.
Method: reads every byte with the commands and options that the release offered.

An archive has a node's configuration, data directory and shared directory, the tokens of two
tenants, and the hashes of the objects. From the second release on it has a controller's data too.
"""

import contextlib
import hashlib
import json
import random
import shutil
import subprocess
import time

import pytest
import releases
from support.metrics import scrape
from support.servers import ANY_NODE_PORTS, Server
from support.waiting import until
from terrace.local_node import LocalNode

ARCHIVE = "store.tar.zst"
COMMAND_SECONDS = 120
DAY_SECONDS = 24 * 60 * 60
TTL_SECONDS = 366 * DAY_SECONDS  # the longest that a put accepts
TTL_KEY = "ttl"

# (tenant, key, the content's name in the file SHA256, the options of its put)
OBJECTS = [
    *(("chat", f"chat/{number}", f"o{number}", "") for number in range(8)),
    *(("batch", f"batch/{number}", f"o{number}", "") for number in (0, 3, 6)),
    ("chat", "pinned", "o5", "--pin"),
    ("chat", TTL_KEY, "o4", f"--ttl-s {TTL_SECONDS}"),
    ("chat", "shared/6", "o6", "--durability shared"),
    ("batch", "shared/7", "o7", "--durability shared"),
]
# The same seed gives the same KV chunks, so a second replay finds all that the first has stored.
REPLAY = (
    "replay --trace generated --requests 4 --seed 3 --durability nvme --speed 0 --json"
    " --geometry layers=2,kv_heads=2,head_dim=32,tokens=16"
)
MEMBER = "kept"
PARAMETERS_VERSION = "terrace_controller_parameters_version"

# Only write() needs these.
CONTENT_BYTES = (1, 4095, 4096, 65_537, 100_000, 131_072, 70_000, 9_000)
UNCHANGED_FILES = ("node.toml", "chat.token", "batch.token")
LEARNING_REPLAY = "replay --trace generated --requests 2000 --speed 0 --scale 0.01"


def terrace(folder, *arguments):
    """Runs the command line in the folder. Returns its output."""
    command = [releases.PROGRAMS / "terrace", *arguments]
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False
    )
    assert done.returncode == 0, f"terrace {' '.join(arguments)}: {done.stdout}{done.stderr}"
    return done.stdout


@contextlib.contextmanager
def configured_node(folder):
    """Starts the node of node.toml. Yields a function that runs a tenant's command against it."""
    for token in folder.glob("*.token"):
        token.chmod(0o600)
    command = [releases.PROGRAMS / "terraced", "--config", "node.toml", *ANY_NODE_PORTS]
    node = Server(command, cwd=folder)

    def as_tenant(tenant, *arguments):
        access = ["--node", node.name, "--tenant", tenant, "--token-file", f"{tenant}.token"]
        return terrace(folder, *access, *arguments)

    try:
        yield as_tenant
        assert node.stop() == 0, node.log()
    finally:
        node.kill()


def start_controller(folder):
    return LocalNode("--data-directory", str(folder / "controller"), program="terrace-controller")


def start_reporting_node(controller):
    options = ["--controller", controller.endpoint, "--controller-period-ms", "1000"]
    return LocalNode("--dram-bytes", "16MiB", *options)


def has_parameters(controller):
    return scrape(controller.metrics_port).total(PARAMETERS_VERSION) > 0


def has_member(controller):
    page = scrape(controller.metrics_port)
    return bool(page.series(f'terrace_controller_member_state{{node="{MEMBER}"}}'))


def may_have_expired(folder):
    """Returns whether the store is so old that the object TTL_KEY has ended, or soon will."""
    written = (folder / "SHA256").stat().st_mtime
    return time.time() > written + TTL_SECONDS - DAY_SECONDS


def check_node(folder):
    hashes = {}
    for line in (folder / "SHA256").read_text().splitlines():
        digest, content = line.split()
        hashes[content] = digest
    fetched = folder / "fetched"
    with configured_node(folder) as as_tenant:
        for tenant, key, content, _ in OBJECTS:
            if key == TTL_KEY and may_have_expired(folder):
                continue
            as_tenant(tenant, "get", key, "-o", fetched.name)
            digest = hashlib.sha256(fetched.read_bytes()).hexdigest()
            assert digest == hashes[content], f"{key} has other bytes"
            fetched.unlink()
        report = json.loads(as_tenant("chat", *REPLAY.split()))
        assert report["held"], report
        assert report["prefix_hit"] == 1, "KV chunks are missing"
        assert report["wrong_bytes"] == 0
        as_tenant("chat", "explain", "pinned")
    terrace(folder, "fsck", "data")


def check_controller(folder):
    had_members = (folder / "controller/MEMBERS").exists()
    # The controller reads its file when a node asks. This node has learned nothing, so any version
    # of the parameters is the stored one.
    with start_controller(folder) as controller, start_reporting_node(controller):
        until(
            lambda: has_parameters(controller),
            "the controller has its stored parameters",
            details=controller.log_tail,
        )
        if had_members:
            assert has_member(controller), "the controller has lost its members"


@pytest.mark.parametrize("archive", releases.files_named(ARCHIVE), ids=releases.release_of)
def test_all_data_of_a_release_is_there(archive):
    with releases.unpacked(archive) as folder:
        check_node(folder)
        if (folder / "controller").exists():
            check_controller(folder)


def write_node(folder):
    with releases.unpacked(releases.files_named(ARCHIVE)[0]) as first:
        for name in UNCHANGED_FILES:
            shutil.copy(first / name, folder)
    (folder / "sh").mkdir()
    source = random.Random(1)
    contents = {f"o{number}": source.randbytes(size) for number, size in enumerate(CONTENT_BYTES)}
    hashes = [f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in contents.items()]
    (folder / "SHA256").write_text("".join(hashes))
    original = folder / "original"
    with configured_node(folder) as as_tenant:
        for tenant, key, content, options in OBJECTS:
            original.write_bytes(contents[content])
            as_tenant(tenant, "put", "--key", key, *options.split(), original.name)
        as_tenant("chat", *REPLAY.split())
    original.unlink()


def write_controller(folder):
    with start_controller(folder) as controller:
        with start_reporting_node(controller) as node:
            terrace(folder, "--node", node.endpoint, *LEARNING_REPLAY.split())
            until(lambda: has_parameters(controller), "the controller has learned parameters")
        joining = ["--join", controller.endpoint, "--node-id", MEMBER]
        with LocalNode("--dram-bytes", "16MiB", *joining) as member:
            until(lambda: has_member(controller), "the node has joined")
            until((folder / "controller/MEMBERS").exists, "the controller has saved its members")
            member.kill()  # so that it does not leave the cluster


def write(folder):
    """Fills the folder with what this build stores."""
    write_node(folder)
    write_controller(folder)
