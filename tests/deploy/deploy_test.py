#!/usr/bin/env python3
"""Goal: what deploy/ contains is valid and fits the programs.
Method: renders and validates the files with the tools that read them. Starts a node with the
options that Kubernetes and compose would give it, only smaller. Compares sizes and times with each
other, and every option, variable and path in deploy/ with the programs and the repository.

Usage: deploy_test.py DIRECTORY_OF_PROGRAMS; tools/check-deploy installs what it needs."""
import contextlib
import functools
import hashlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import unittest

import kubernetes_validate
import yaml
from support.ports import closed_address
from support.servers import Server
from support.waiting import until

os.environ.pop("PYTHONPATH", None)  # it has these two packages, and other programs bring their own

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
ROOT = pathlib.Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
BASE = DEPLOY / "kubernetes/base"
OVERLAYS = sorted((DEPLOY / "kubernetes/overlays").iterdir())
EXAMPLES = DEPLOY / "kubernetes/examples"
# The oldest version that docs/operate/deploy.md allows, and the newest with a schema.
KUBERNETES = ("1.29", "1.37")
UNITS = {"": 1, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40}
SMALL = ["--control-port", "0", "--data-port", "0", "--metrics-port", "0", "--listen-host",
         "127.0.0.1", "--dram-bytes", "64MiB", "--nvme-bytes", "64MiB"]
SMALL_CONTROLLER = ["--control-port", "0", "--metrics-port", "0", "--listen-host", "127.0.0.1"]
# A clean stop takes drain_timeout_ms and up to three steps of this length.
CLOSE_STEPS_S = 3 * 30
# A probe that runs a command took 27 ms of its container's CPU time. This allows a slower machine.
PROBE_CPU_S = 0.1
TOKEN = "for-tests"
TOKEN_SHA256 = hashlib.sha256(TOKEN.encode()).hexdigest()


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


def below(scratch, words):
    return [scratch + word if word.startswith("/") else word for word in words]


@contextlib.contextmanager
def container_files(files):
    """A folder that stands for a container's root. `files`: {folder: {name: text}}."""
    with tempfile.TemporaryDirectory(prefix="terrace-deploy-") as scratch:
        for folder, content in files.items():
            pathlib.Path(scratch + folder).mkdir(parents=True)
            for name, text in content.items():
                pathlib.Path(scratch + folder, name).write_text(text)
        yield scratch


@contextlib.contextmanager
def running(program, arguments, variables, files):
    """Runs a server with these arguments and variables, in which `files` replace folders of the
    container. Yields the address of its control port."""
    with container_files(files) as scratch:
        small = SMALL if program == "terraced" else SMALL_CONTROLLER
        here = dict(zip(variables, below(scratch, variables.values())))
        server = Server([PROGRAMS / program, *below(scratch, arguments), *small,
                         "--data-directory", f"{scratch}/data"], env=here)
        try:
            yield server.name
        finally:
            server.stop(seconds=60)


def wait_for_members(node, wanted):
    """Waits until the members are `wanted`: {name: state}. Returns them by name."""
    def status():
        return subprocess.run([PROGRAMS / "terrace", "--node", node, "cluster", "status", "--json"],
                              env={"TERRACE_TOKEN": TOKEN}, capture_output=True, text=True,
                              check=False)

    members = {}

    def are_wanted():
        nonlocal members
        nodes = json.loads(status().stdout or "{}").get("nodes", [])
        members = {each["node_id"]: each for each in nodes}
        return {name: each["state"] for name, each in members.items()} == wanted

    until(are_wanted, f"the members are {wanted}", 30, pause=0.1, details=status)
    return members


@functools.cache
def render(folder):
    """The resources of a kustomization."""
    return list(yaml.safe_load_all(run(os.environ.get("KUBECTL", "kubectl"), "kustomize", folder)))


def by_kind(resources):
    """{kind: resource}. Only kinds of which there is one are of use."""
    return {resource["kind"]: resource for resource in resources}


def containers_of(resources):
    pods = [each["spec"]["template"]["spec"] for each in resources
            if each["kind"] in ("StatefulSet", "DaemonSet", "Deployment", "Job")]
    return [each for pod in pods for each in pod["containers"] + pod.get("initContainers", [])]


def nodes_of(resources):
    """The specification of the workload that runs the nodes."""
    kinds = by_kind(resources)
    return (kinds.get("StatefulSet") or kinds["DaemonSet"])["spec"]


def example(name):
    return yaml.safe_load((EXAMPLES / f"{name}.yaml").read_text())


def variables_of(container, number=0):
    """The container's variables in the pod with this number, which runs on a machine of its own."""
    sources = {"metadata.name": f"terrace-{number}", "spec.nodeName": f"machine-{number}",
               "status.podIP": "127.0.0.1", "sha256": TOKEN_SHA256}
    variables = {}
    for each in container["env"]:
        [source] = each.get("valueFrom", {"": {}}).values()
        variables[each["name"]] = each.get("value") or sources[source.get("fieldPath") or source["key"]]
    return variables


def files_of(container, resources):
    """What the container finds in the folders that it mounts."""
    tokens = f'[[token]]\nsha256 = "{TOKEN_SHA256}"\ntenant = "chat"\nany_tenant = true\n'
    volumes = {"config": by_kind(resources)["ConfigMap"]["data"], "tokens": {"tokens.toml": tokens},
               "controller-token": {"token": TOKEN}, "token": {"token": TOKEN}}
    return {each["mountPath"]: volumes.get(each["name"], {}) for each in container["volumeMounts"]}


def host_paths_of(pod):
    """Of the first container: {its folder: that of the machine}."""
    paths = {each["name"]: each["hostPath"]["path"] for each in pod["volumes"] if "hostPath" in each}
    return {each["mountPath"]: paths[each["name"]] for each in pod["containers"][0]["volumeMounts"]
            if each["name"] in paths}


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
        check("examples", [example(path.stem) for path in EXAMPLES.iterdir()])

    def test_kustomizations_have_no_deprecated_field(self):
        for folder in (BASE, *OVERLAYS):
            fields = set(yaml.safe_load((folder / "kustomization.yaml").read_text()))
            self.assertLessEqual(fields, {"resources", "patches", "configMapGenerator"}, folder)

    def test_images_have_the_version_of_the_project(self):
        version = re.search(r"project\(terrace\s+VERSION (\S+)",
                            (ROOT / "CMakeLists.txt").read_text())[1]
        self.check_each(lambda _, resources: self.assertEqual(
            {each["image"] for each in containers_of([*resources, example("drain")])},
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
            config = tomllib.loads(by_kind(resources)["ConfigMap"]["data"]["node.toml"])
            workload = nodes_of(resources)
            pod = workload["template"]["spec"]
            limits = pod["containers"][0]["resources"]["limits"]
            dram = size(config["dram_bytes"])
            if "hugepages-2Mi" in limits:
                slabs = -(-dram // (256 << 20))  # the default size; each has a directory
                self.assertGreaterEqual(size(limits["hugepages-2Mi"]), dram + slabs * (2 << 20))
                dram = 0
            self.assertGreaterEqual(size(limits["memory"]), dram + 2 * UNITS["Gi"])
            self.assertEqual(limits, pod["containers"][0]["resources"]["requests"])
            if config["data_directory"] not in host_paths_of(pod):
                volume = workload["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]
                self.assertGreaterEqual(size(volume["storage"]),
                                        size(config["nvme_bytes"]) + 2 * UNITS["Gi"])
            self.assertGreater(pod["terminationGracePeriodSeconds"],
                               drain_s(config) + CLOSE_STEPS_S)
        self.check_each(check)

    def test_a_node_starts_with_the_options_of_a_pod(self):
        def check(name, resources):
            container = nodes_of(resources)["template"]["spec"]["containers"][0]
            variables = variables_of(container)
            if name == "rdma":  # this machine may have no device
                variables.pop("TERRACED_RDMA")
            if name == "warm-restart":  # there is no second container
                variables.pop("TERRACED_KEEPER_SOCKET")
                variables["TERRACED_KEEPER_LINGER_S"] = "1"
            # In place of the bucket and the controller: it refuses connections.
            with closed_address() as closed:
                if "TERRACED_JOIN" in variables:
                    variables["TERRACED_JOIN"] = closed
                if "TERRACED_SHARED_S3" in variables:
                    variables.update({
                        "TERRACED_SHARED_S3": f"http://{closed}/bucket",
                        "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none"})
                files = files_of(container, resources)
                with running("terraced", container["args"], variables, files) as node:
                    run(PROGRAMS / "terrace", "--node", node, "node", "health")
        self.check_each(check)

    def test_nodes_join_the_controller_and_the_job_drains_one(self):
        for overlay, prefix in ("controller", "terrace"), ("gpu-hosts", "machine"):
            resources = render(DEPLOY / "kubernetes/overlays" / overlay)
            [controller] = containers_of([by_kind(resources)["Deployment"]])
            node = nodes_of(resources)["template"]["spec"]["containers"][0]
            with self.subTest(overlay), contextlib.ExitStack() as pods:
                address = pods.enter_context(
                    running("terrace-controller", [], variables_of(controller), {}))
                endpoints = [pods.enter_context(running(
                    "terraced", node["args"], variables_of(node, number) | {"TERRACED_JOIN": address},
                    files_of(node, resources))) for number in (1, 2)]
                stays, leaves = f"{prefix}-1", f"{prefix}-2"
                members = wait_for_members(endpoints[0], {stays: "up", leaves: "up"})
                self.assertEqual([(each["node"], each["failure_domain"]) for each in members.values()],
                                 list(zip(endpoints, ("machine-1", "machine-2"))))
                [job] = containers_of([example("drain")])
                scratch = pods.enter_context(container_files(files_of(job, resources)))
                variables = variables_of(job) | {"TERRACE_ENDPOINTS": endpoints[0]}
                arguments = [leaves if word == "terrace-2" else word for word in job["args"]]
                run(PROGRAMS / job["command"][0], *below(scratch, arguments),
                    env=dict(zip(variables, below(scratch, variables.values()))))
                wait_for_members(endpoints[0], {stays: "up", leaves: "draining"})

    def test_the_engine_finds_the_node_of_its_machine_and_its_socket(self):
        resources = render(DEPLOY / "kubernetes/overlays/gpu-hosts")
        node, engine = nodes_of(resources)["template"]["spec"], example("engine")["spec"]
        folder = os.path.dirname(variables_of(node["containers"][0])["TERRACED_SHM_SOCKET"])
        self.assertEqual(host_paths_of(engine), {folder: host_paths_of(node)[folder]})
        self.assertLessEqual(set(host_paths_of(node)), set(node["initContainers"][0]["command"]))
        self.assertNotEqual(*(pod["securityContext"]["runAsUser"] for pod in (node, engine)))
        name, port = variables_of(engine["containers"][0])["TERRACE_ENDPOINTS"].split(":")
        [service] = [each["spec"] for each in resources if each["metadata"]["name"] == name]
        self.assertEqual((service["internalTrafficPolicy"], service["sessionAffinity"]),
                         ("Local", "ClientIP"))
        self.assertEqual([each["port"] for each in service["ports"]],
                         [int(port), int(defaults()["data-port"])])
        self.assertEqual(service["selector"], nodes_of(resources)["selector"]["matchLabels"])


class Compose(unittest.TestCase):
    def test_compose_accepts_the_file_and_the_servers_their_options(self):
        (ROOT / "build/release/packages").mkdir(parents=True, exist_ok=True)  # the build context
        folder = DEPLOY / "compose"
        services = yaml.safe_load(run("docker-compose", "config", cwd=folder))["services"]
        nodes = {name: service for name, service in services.items() if name.startswith("terrace")}
        config = (folder / "node.toml").read_text()
        self.assertEqual(tomllib.loads(config)["join"], "controller:7413")
        with contextlib.ExitStack() as containers:
            variables = services["controller"]["environment"]
            controller = containers.enter_context(running(
                "terrace-controller", ["--advertise", "127.0.0.1"], variables, {}))
            endpoints = []
            for node in nodes.values():
                stop_s = float(re.fullmatch(r"(\d+)s|2m0s", node["stop_grace_period"])[1] or 120)
                self.assertGreater(stop_s, drain_s(tomllib.loads(config)) + CLOSE_STEPS_S)
                variables = node["environment"]
                data_port = variables["TERRACED_DATA_PORT"]
                self.assertEqual([each.removesuffix("/tcp") for each in node["ports"]],
                                 [f"{variables['TERRACED_ADVERTISE']}:7410",
                                  f"127.0.0.1:{data_port}:{data_port}"])
                # No port is published here, so the node advertises the one on which it listens.
                flags = ["--config", "/etc/terrace/node.toml", "--join", controller,
                         "--advertise", "127.0.0.1"]
                endpoints.append(containers.enter_context(running(
                    "terraced", flags, variables, {"/etc/terrace": {"node.toml": config}})))
            wait_for_members(endpoints[0], dict.fromkeys(nodes, "up"))
            run(PROGRAMS / "terrace", "--node", endpoints[0], "node", "status")
        engines = []  # the user adds them
        scraped = yaml.safe_load((folder / "prometheus.yml").read_text())["scrape_configs"]
        self.assertEqual([job["static_configs"][0]["targets"] for job in scraped],
                         [[f"{name}:7412" for name in nodes], ["controller:7414"], engines])
        for service in services.values():
            for volume in service.get("volumes", []):
                source = volume.split(":")[0]
                self.assertTrue(not source.startswith("/") or os.path.exists(source), source)


class Systemd(unittest.TestCase):
    @unittest.skipUnless(shutil.which("systemd-analyze"), "no systemd-analyze")
    def test_systemd_accepts_the_units_of_controller_and_index_service(self):
        for name in ("terrace-controller.service", "terrace-index.service"):
            unit = (DEPLOY / "systemd" / name).read_text()
            unit = re.sub(r"(?m)^Documentation=.*\n", "", unit).replace("/usr/bin/", f"{PROGRAMS}/")
            with self.subTest(name), tempfile.TemporaryDirectory() as scratch:
                pathlib.Path(scratch, name).write_text(unit)
                paths = {**os.environ, "SYSTEMD_UNIT_PATH": f"{scratch}:"}
                run("systemd-analyze", "verify", name, env=paths)
                run("systemd-analyze", "security", "--offline=true", "--threshold=20", name,
                    env=paths)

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
                for name in re.findall(r"\bTERRACE_INDEX_([A-Z0-9_]+)", text):
                    self.assertIn(name.lower().replace("_", "-"), defaults("terrace-index"))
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
