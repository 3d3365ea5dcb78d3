#!/usr/bin/env python3
"""Goal: what deploy/ contains is valid and fits the programs.
Method: renders and validates the files with the tools that read them. Starts a node with the
options that Kubernetes and compose would give it, only smaller. Compares sizes and times with each
other, and every option, variable and path in deploy/ with the programs and the repository.

Usage: deploy_test.py DIRECTORY_OF_PROGRAMS; tools/check-deploy installs what it needs."""
import functools
import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import tomllib
import unittest

import kubernetes_validate
import yaml

os.environ.pop("PYTHONPATH", None)  # it has these two packages, and other programs bring their own

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
ROOT = pathlib.Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
BASE = DEPLOY / "kubernetes/base"
OVERLAYS = sorted((DEPLOY / "kubernetes/overlays").iterdir())
# The oldest version that docs/deploy.md allows, and the newest with a schema.
KUBERNETES = ("1.29", "1.37")
UNITS = {"": 1, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40}
SMALL = ["--control-port", "0", "--data-port", "0", "--metrics-port", "0", "--listen-host",
         "127.0.0.1", "--dram-bytes", "64MiB", "--nvme-bytes", "64MiB"]
# A clean stop takes drain_timeout_ms and up to three steps of this length.
CLOSE_STEPS_S = 3 * 30
# A probe that runs a command took 27 ms of its container's CPU time. This allows a slower machine.
PROBE_CPU_S = 0.1


def run(*command, **options):
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True,
                          check=False, timeout=60, **options)
    if done.returncode != 0:
        raise AssertionError(f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def size(text):
    """Bytes of a size as TOML (16GiB) or Kubernetes (16Gi) writes it."""
    found = re.fullmatch(r"(\d+)(?:([KMGT]i)B?)?", str(text))
    return int(found[1]) * UNITS[found[2] or ""]


@functools.cache
def defaults(program="terraced"):
    """The options of a server with their defaults, as text: {"dram-bytes": "1073741824"}."""
    text = run(PROGRAMS / program, "--help", env={})
    return dict(re.findall(r"(?m)^  --(\S+) .* \[\"?(.*?)\"?\]$", text))


def drain_s(config):
    return int(config.get("drain_timeout_ms", defaults()["drain-timeout-ms"])) / 1000


def start(arguments, variables, files):
    """Starts a node with these arguments and variables, in which `files` replace folders of the
    container, and waits until it serves."""
    with tempfile.TemporaryDirectory(prefix="terrace-deploy-") as scratch:
        for folder, content in files.items():
            pathlib.Path(scratch + folder).mkdir(parents=True)
            for name, text in content.items():
                pathlib.Path(scratch + folder, name).write_text(text)
        here = [scratch + word if word.startswith("/") else word for word in arguments]
        with subprocess.Popen([PROGRAMS / "terraced", *here, *SMALL, "--data-directory",
                               f"{scratch}/data"], env=variables, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE) as node:
            try:
                ready = node.stdout.readline()
                if ready:
                    port = json.loads(ready)["control_port"]
                    run(PROGRAMS / "terrace", "--node", f"127.0.0.1:{port}", "node", "health")
            finally:
                node.terminate()
                _, log = node.communicate(timeout=60)
        if not ready:
            raise AssertionError(f"{arguments} {variables}: {log.splitlines()[-1]}")


@functools.cache
def render(folder):
    """The resources of a kustomization."""
    return list(yaml.safe_load_all(run(os.environ.get("KUBECTL", "kubectl"), "kustomize", folder)))


def by_kind(resources):
    """{kind: resource}. Only kinds of which there is one are of use."""
    return {resource["kind"]: resource for resource in resources}


def containers_of(resources):
    pods = [each["spec"]["template"]["spec"] for each in resources
            if each["kind"] in ("StatefulSet", "Deployment")]
    return [each for pod in pods for each in pod["containers"] + pod.get("initContainers", [])]


def cores(text):
    return int(text[:-1]) / 1000 if text.endswith("m") else float(text)


class Kubernetes(unittest.TestCase):
    def check_each(self, check):
        for folder in (BASE, *OVERLAYS):
            with self.subTest(folder.name):
                check(folder.name, render(folder))

    def test_resources_follow_the_schemas(self):
        def check(_, resources):
            for resource in resources:
                for version in KUBERNETES:
                    kubernetes_validate.validate(resource, version, strict=True)
        self.check_each(check)

    def test_kustomizations_have_no_deprecated_field(self):
        for folder in (BASE, *OVERLAYS):
            fields = set(yaml.safe_load((folder / "kustomization.yaml").read_text()))
            self.assertLessEqual(fields, {"resources", "patches", "configMapGenerator"}, folder)

    def test_images_have_the_version_of_the_project(self):
        version = re.search(r"project\(terrace\s+VERSION (\S+)",
                            (ROOT / "CMakeLists.txt").read_text())[1]
        self.check_each(lambda _, resources: self.assertEqual(
            {each["image"] for each in containers_of(resources)},
            {f"registry.example.org/terrace:{version}"}))

    def test_probes_have_the_cpu_time_for_their_commands(self):
        def check(_, resources):
            for container in containers_of(resources):
                for name, probe in container.items():
                    if name.endswith("Probe") and "exec" in probe:
                        share = cores(container["resources"]["requests"]["cpu"])
                        self.assertGreaterEqual(share * probe.get("timeoutSeconds", 1), PROBE_CPU_S)
        self.check_each(check)

    def test_a_controller_advertises_its_address_and_outlives_its_store(self):
        deployment = by_kind(render(DEPLOY / "kubernetes/overlays/controller"))["Deployment"]
        [container] = containers_of([deployment])
        self.assertIn({"name": "TERRACE_CONTROLLER_ADVERTISE",
                       "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}, container["env"])
        self.assertEqual(container["readinessProbe"]["httpGet"]["path"], "/health")
        self.assertEqual([name for name, probe in container.items()
                          if name.endswith("Probe") and "tcpSocket" not in probe],
                         ["readinessProbe"])

    def test_memory_volume_and_times_fit_the_configuration(self):
        def check(_, resources):
            resources = by_kind(resources)
            config = tomllib.loads(resources["ConfigMap"]["data"]["node.toml"])
            workload = resources["StatefulSet"]["spec"]
            pod = workload["template"]["spec"]
            limits = pod["containers"][0]["resources"]["limits"]
            dram = size(config["dram_bytes"])
            if "hugepages-2Mi" in limits:
                slabs = -(-dram // (256 << 20))  # the default size; each has a directory
                self.assertGreaterEqual(size(limits["hugepages-2Mi"]), dram + slabs * (2 << 20))
                dram = 0
            self.assertGreaterEqual(size(limits["memory"]), dram + 2 * UNITS["Gi"])
            self.assertEqual(limits, pod["containers"][0]["resources"]["requests"])
            volume = workload["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"]
            self.assertGreaterEqual(size(volume), size(config["nvme_bytes"]) + 2 * UNITS["Gi"])
            self.assertGreater(pod["terminationGracePeriodSeconds"],
                               drain_s(config) + CLOSE_STEPS_S)
        self.check_each(check)

    def test_a_node_starts_with_the_options_of_a_pod(self):
        tokens = '[[token]]\ntenant = "chat"\nsha256 = "' + "0" * 64 + '"\n'

        def check(name, resources):
            resources = by_kind(resources)
            container = resources["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]
            variables = {each["name"]: each.get("value", "terrace-0") for each in container["env"]}
            if name == "rdma":  # this machine may have no device
                variables.pop("TERRACED_RDMA")
            if name == "warm-restart":  # there is no second container
                variables.pop("TERRACED_KEEPER_SOCKET")
                variables["TERRACED_KEEPER_LINGER_S"] = "1"
            # In place of the bucket and the controller: it refuses connections.
            with socket.socket() as closed:
                closed.bind(("127.0.0.1", 0))
                if "TERRACED_CONTROLLER" in variables:
                    variables["TERRACED_CONTROLLER"] = f"127.0.0.1:{closed.getsockname()[1]}"
                if "TERRACED_SHARED_S3" in variables:
                    variables.update({
                        "TERRACED_SHARED_S3": f"http://127.0.0.1:{closed.getsockname()[1]}/bucket",
                        "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none"})
                start(container["args"], variables,
                      {"/etc/terrace": resources["ConfigMap"]["data"],
                       "/run/secrets/terrace": {"tokens.toml": tokens}})
        self.check_each(check)


class Compose(unittest.TestCase):
    def test_compose_accepts_the_file_and_a_node_its_options(self):
        (ROOT / "build/release/packages").mkdir(parents=True, exist_ok=True)  # the build context
        folder = DEPLOY / "compose"
        services = yaml.safe_load(run("docker-compose", "config", cwd=folder))["services"]
        node = services["terrace"]
        config = (folder / "node.toml").read_text()
        self.assertGreater(float(re.fullmatch(r"(\d+)s|2m0s", node["stop_grace_period"])[1] or 120),
                           drain_s(tomllib.loads(config)) + CLOSE_STEPS_S)
        start(["--config", "/etc/terrace/node.toml"], node.get("environment", {}),
              {"/etc/terrace": {"node.toml": config}})
        for service in services.values():
            for volume in service.get("volumes", []):
                source = volume.split(":")[0]
                self.assertTrue(not source.startswith("/") or os.path.exists(source), source)


class Systemd(unittest.TestCase):
    @unittest.skipUnless(shutil.which("systemd-analyze"), "no systemd-analyze")
    def test_systemd_accepts_the_unit_of_the_controller(self):
        unit = (DEPLOY / "systemd/terrace-controller.service").read_text()
        unit = re.sub(r"(?m)^Documentation=.*\n", "", unit).replace("/usr/bin/", f"{PROGRAMS}/")
        with tempfile.TemporaryDirectory() as scratch:
            pathlib.Path(scratch, "terrace-controller.service").write_text(unit)
            paths = {**os.environ, "SYSTEMD_UNIT_PATH": f"{scratch}:"}
            run("systemd-analyze", "verify", "terrace-controller.service", env=paths)
            run("systemd-analyze", "security", "--offline=true", "--threshold=20",
                "terrace-controller.service", env=paths)

    @unittest.skipUnless(shutil.which("systemd-analyze"), "no systemd-analyze")
    def test_systemd_accepts_the_unit_with_each_drop_in(self):
        unit = (DEPLOY / "systemd/terraced.service").read_text()
        unit = re.sub(r"(?m)^Documentation=.*\n", "", unit)
        for drop_in in (None, *(DEPLOY / "systemd").glob("*.conf")):
            with self.subTest(drop_in), tempfile.TemporaryDirectory() as scratch:
                folder = pathlib.Path(scratch, "terraced.service.d")
                folder.mkdir()
                text = drop_in.read_text() if drop_in else ""
                for path, content in ((folder / "x.conf", text),
                                      (folder.parent / "terraced.service", unit)):
                    path.write_text(content.replace("/usr/bin/", f"{PROGRAMS}/"))
                paths = {**os.environ, "SYSTEMD_UNIT_PATH": f"{scratch}:"}
                run("systemd-analyze", "verify", "terraced.service", env=paths)
                run("systemd-analyze", "security", "--offline=true", "--threshold=20",
                    "terraced.service", env=paths)
        stop_s = int(re.search(r"(?m)^TimeoutStopSec=(\d+)$", unit)[1])
        self.assertGreater(stop_s, drain_s({}) + CLOSE_STEPS_S)


class Container(unittest.TestCase):
    def test_the_seccomp_profile_is_the_default_one_and_io_uring(self):
        derived = run(sys.executable, DEPLOY / "container/seccomp_profile.py")
        self.assertEqual((DEPLOY / "container/seccomp.json").read_text(), derived)
        allowed = {name for rule in json.loads(derived)["syscalls"]
                   if rule["action"] == "SCMP_ACT_ALLOW" for name in rule["names"]}
        self.assertLessEqual({"io_uring_setup", "io_uring_enter", "io_uring_register"}, allowed)
        self.assertNotIn("bpf", allowed)


class Names(unittest.TestCase):
    """Options, variables and paths in any file of deploy/."""

    def test_they_exist(self):
        for path in filter(pathlib.Path.is_file, DEPLOY.rglob("*")):
            text = path.read_text()
            with self.subTest(path.relative_to(ROOT)):
                for name in re.findall(r"\bTERRACED_([A-Z0-9_]+)", text):
                    self.assertIn(name.lower().replace("_", "-"), defaults())
                for name in re.findall(r"\bTERRACE_CONTROLLER_([A-Z0-9_]+)", text):
                    self.assertIn(name.lower().replace("_", "-"), defaults("terrace-controller"))
                for line in re.findall(r"\bterraced( --.*)", text):
                    for flag in re.findall(r" --([a-z0-9-]+)", line):
                        self.assertIn(flag, {**defaults(), "config": ""})
                if path.suffix == ".toml":
                    for name in tomllib.loads(text):
                        self.assertIn(name.replace("_", "-"), defaults())
                for name in re.findall(r"(?<![\w/.$-])((?:deploy|docs|tools)/[\w./-]*\w)", text):
                    self.assertTrue((ROOT / name).exists(), name)


if __name__ == "__main__":
    unittest.main()
