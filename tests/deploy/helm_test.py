#!/usr/bin/env python3
"""Goal: the Helm chart installs, keeps its secrets over an upgrade, and fits the programs.
Method: a real API server takes the chart and the pods of its workloads. The programs start with the
arguments, variables and files of those pods.

Usage: helm_test.py DIRECTORY_OF_PROGRAMS; tools/check-deploy installs what it needs."""

import base64
import contextlib
import hashlib
import json
import re
import subprocess
import tempfile
import unittest

import kubernetes_validate
import tomllib
import yaml
from api_server import KUBECTL, api_server
from deploy_test import (
    DEPLOY,
    KUBERNETES,
    PROGRAMS,
    ROOT,
    below,
    container_files,
    defaults,
    example,
    run,
    running,
)
from support.waiting import until

CHART = DEPLOY / "helm/terrace"
EXAMPLE = DEPLOY / "helm/examples/vllm-and-router.yaml"
ALL = "locate.enabled=true,monitoring.serviceMonitor=true,monitoring.alerts=true"
ALL += ",monitoring.dashboards=true,tenants={default,chat},index.enabled=true"
CONTROLLER = "controller.volume=1Gi,controller.resources.limits.memory=1Gi"
CONTROLLER += ",controller.nodeSelector.pool=system,controller.removeNodesAfter=30min"
OPERATOR = "monitoring.coreos.com"
RELEASED = "d893976"
HARDWARE = {
    "hostNetwork": True,
    "priorityClassName": "system-node-critical",
    "runtimeClassName": "nvidia",
    "devices": {"rdma/hca_shared_devices_a": 1, "nvidia.com/gpu": 1},
    "podAnnotations": {"k8s.v1.cni.cncf.io/networks": "rails"},
    "env": [{"name": "TERRACED_ADVERTISE", "value": "127.0.0.1"}],
    "volumes": [{"name": "shared", "hostPath": {"path": "/mnt/shared"}}],
    "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
}


def render(values, name="terrace", node=None):
    """`node`: values below that key, as in a file."""
    command = ("helm", "template", name, CHART, "--kube-version", KUBERNETES[0], "-f", "-")
    text = run(*command, "--set", values, input=json.dumps({"node": node or {}}))
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(text)}


def pods_of(resources):
    return {
        name: each["spec"]["template"]
        for (_, name), each in resources.items()
        if "template" in each.get("spec", {})
    }


def data_of(resources, kind, name):
    data = resources[kind, name]["data"]
    if kind == "Secret":
        return {key: base64.b64decode(text).decode() for key, text in data.items()}
    return dict(data)


def inside(pod, resources):
    """The variables and the files of the first container."""
    container, files, variables = pod["spec"]["containers"][0], {}, {}
    volumes = {each["name"]: each for each in pod["spec"]["volumes"]}
    for mount in container["volumeMounts"]:
        volume, data = volumes.get(mount["name"], {}), {}
        if secret := volume.get("secret"):
            data = data_of(resources, "Secret", secret["secretName"])
            if "items" in secret:
                data = {item["path"]: data[item["key"]] for item in secret["items"]}
        elif "configMap" in volume:
            data = data_of(resources, "ConfigMap", volume["configMap"]["name"])
        files[mount["mountPath"]] = data
    for source in container.get("envFrom", []):
        variables |= data_of(resources, "ConfigMap", source["configMapRef"]["name"])
    for each in container["env"]:
        source = each.get("valueFrom", {})
        if key := source.get("secretKeyRef"):
            variables[each["name"]] = data_of(resources, "Secret", key["name"])[key["key"]]
        else:
            variables[each["name"]] = each.get("value", "127.0.0.1")
    return variables, files


def operator_kind(kind):
    """Stands in for the Prometheus Operator's definition, and accepts any fields."""
    plural, schema = f"{kind.lower()}s", {"type": "object"}
    schema["x-kubernetes-preserve-unknown-fields"] = True
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"kind": kind, "plural": plural}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{OPERATOR}"},
        "spec": {"group": OPERATOR, "scope": "Namespaced", "names": names, "versions": [version]},
    }


class Chart(unittest.TestCase):
    def test_an_api_server_takes_it_and_an_upgrade_keeps_the_secrets(self):
        with api_server() as config:

            def kubectl(*words, give=()):
                given = yaml.safe_dump_all(give)
                return run(KUBECTL, "--kubeconfig", config, *words, input=given)

            kinds = map(operator_kind, ("ServiceMonitor", "PrometheusRule"))
            kubectl("create", "-f", "-", give=kinds)
            kubectl("wait", "--for=condition=Established", "crd", "--all")
            for mode, level in (("gpuHosts", "privileged"), ("pool", "restricted")):
                there, values = ("-n", mode.lower()), f"{ALL},mode={mode},gpuHosts.dataPath=/nvme"
                kubectl("create", "namespace", there[1])
                kubectl("label", "ns", there[1], f"pod-security.kubernetes.io/enforce={level}")
                helm = ("helm", "--kubeconfig", config, *there, "upgrade", "--install", "terrace")
                run(*helm, CHART, "--set", values)
                secrets = (*there, "get", "secrets", "-l", "owner!=helm", "-o", "json")
                before = [each["data"] for each in json.loads(kubectl(*secrets))["items"]]
                run(*helm, CHART, "--set", f"{values},node.dram=32Gi")
                after = [each["data"] for each in json.loads(kubectl(*secrets))["items"]]
                self.assertEqual((after, len(after)), (before, 6))
                self.assertIn("32768MiB", kubectl(*there, "get", "cm", "terrace", "-o", "json"))
                pods = []
                for name, pod in pods_of(render(values)).items():
                    # As the controller of a StatefulSet does.
                    if (mode, name) == ("pool", "terrace") or name == "terrace-index":
                        claim = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
                        pod["spec"]["volumes"].append(claim)
                    pods.append({**pod, "apiVersion": "v1", "kind": "Pod"})
                    pod["metadata"]["name"] = name
                kubectl(*there, "create", "-f", "-", give=pods)
            self.check_rotation(config, kubectl)
            self.check_hardware(kubectl)
            self.check_data_path(config, kubectl)
            kubectl("-n", "gpuhosts", "apply", "-f", EXAMPLE)
            for overlay in ("controller", "gpu-hosts"):
                kubectl("apply", "--dry-run=server", "-k", DEPLOY / "kubernetes/overlays" / overlay)

    def check_rotation(self, config, kubectl):
        def upgrade(values):
            """Returns the token that engines get, and the digests that the nodes accept."""
            helm = ("helm", "--kubeconfig", config, "upgrade", "--install", "turn", CHART)
            run(*helm, "--set", f"tenants={{chat}},{CONTROLLER},{values}")
            secrets = json.loads(kubectl("get", "secrets", "-o", "json"))["items"]
            made = {("Secret", each["metadata"]["name"]): each for each in secrets}
            tables = tomllib.loads(data_of(made, "Secret", "turn-tokens")["tokens.toml"])["token"]
            token = data_of(made, "Secret", "turn-tenant-chat")["token"].encode()
            valid = {each["sha256"] for each in tables if "admin" not in each}
            return hashlib.sha256(token).hexdigest(), valid

        first, valid = upgrade("")
        self.assertEqual(valid, {first})
        second, valid = upgrade("tokens.tenant-chat={1,2}")
        self.assertEqual((valid, len(valid)), ({first, second}, 2))
        self.assertEqual(upgrade("tokens.tenant-chat={1,2}"), (second, valid))
        self.assertEqual(upgrade("tokens.tenant-chat={2}"), (second, {second}))
        self.assertEqual(upgrade(""), (second, {second}))
        made = json.loads(kubectl("get", "deployment", "turn-controller", "-o", "json"))
        pod = made["spec"]["template"]["spec"]
        claim = pod["volumes"][0]["persistentVolumeClaim"]["claimName"]
        self.assertIn('"1Gi"', kubectl("get", "pvc", claim, "-o", "json"))
        self.assertEqual(pod["containers"][0]["resources"]["limits"], {"memory": "1Gi"})
        self.assertEqual(pod["nodeSelector"], {"pool": "system"})

    def check_hardware(self, kubectl):
        runtime = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "handler": "nvidia"}
        pod = pods_of(render("mode=gpuHosts", node=HARDWARE))["terrace"]
        pod |= {"apiVersion": "v1", "kind": "Pod"}
        pod["metadata"]["name"] = "with-hardware"
        kubectl("create", "-f", "-", give=[runtime | {"metadata": {"name": "nvidia"}}])
        made = json.loads(kubectl("-n", "gpuhosts", "create", "-o", "json", "-f", "-", give=[pod]))
        spec, container = made["spec"], made["spec"]["containers"][0]
        for key in ("hostNetwork", "priorityClassName", "runtimeClassName"):
            self.assertEqual(spec[key], HARDWARE[key])
        self.assertEqual(spec["dnsPolicy"], "ClusterFirstWithHostNet")
        self.assertIn("k8s.v1.cni.cncf.io/networks", made["metadata"]["annotations"])
        for device in HARDWARE["devices"]:
            self.assertEqual(container["resources"]["limits"][device], "1")
        self.assertIn(HARDWARE["volumeMounts"][0], container["volumeMounts"])
        advertised = [each for each in container["env"] if each["name"] == "TERRACED_ADVERTISE"]
        self.assertEqual(advertised, HARDWARE["env"])

    def check_data_path(self, config, kubectl):
        def install(name, chart, *more):
            """Returns the nodes' folder, and whether Helm has warned."""
            notes = run("helm", "--kubeconfig", config, "upgrade", "--install", name, chart, *more)
            nodes = json.loads(kubectl("get", "daemonset", name, "-o", "json"))
            volumes = {each["name"]: each for each in nodes["spec"]["template"]["spec"]["volumes"]}
            return volumes["data"]["hostPath"]["path"], "WARNING" in notes

        self.assertEqual(install("new", CHART), ("/var/lib/terrace-pod", True))
        same_id = ("--set", "gpuHosts.dataPath=/a,node.options.node_id=one")
        self.assertEqual(install("new", CHART, *same_id), ("/a", True))
        self.assertEqual(install("new", CHART, "--set", "gpuHosts.dataPath=/a"), ("/a", False))
        self.assertEqual(install("new", CHART, "--reset-values"), ("/a", True))
        rdma = ("--set", "node.options.rdma=true,node.options.unencrypted-rdma=true")
        notes = run("helm", "--kubeconfig", config, "upgrade", "new", CHART, *rdma)
        self.assertIn("LimitMEMLOCK=infinity", notes)
        with tempfile.TemporaryDirectory() as folder:
            run("git", "-C", ROOT, "archive", "-o", f"{folder}/tar", RELEASED, "deploy")
            run("tar", "-xf", "tar", cwd=folder)
            path, _ = install("old", f"{folder}/deploy/helm/terrace")
        self.assertEqual(install("old", CHART, "--reuse-values"), (path, False))
        self.assertEqual(install("old", CHART, "--reset-values"), (path, True))
        volumes = pods_of(render("createSecrets=false"))["terrace"]["spec"]["volumes"]
        self.assertEqual(volumes[-1]["hostPath"]["path"], path, "Argo CD sees no existing release")

    def test_each_option_of_the_node_can_be_set(self):
        """With the types of a file of values. Only the node knows the list of options."""
        plain = "mode=pool,tls.enabled=false,node.nvme=0"
        ours = tomllib.loads(render(plain)["ConfigMap", "terrace"]["data"]["node.toml"])
        ours = {*ours, "node_id", "advertise"} - {"huge_pages"}
        options = {
            name.replace("-", "_"): json.loads(text)
            if re.fullmatch(r"\d+|true|false", text)
            else text
            for name, text in defaults().items()
            if name.replace("-", "_") not in ours
        }
        self.assertGreater(len(options), 70)
        options |= {"control_port": 8410, "data_port": 8411, "failure_domain": "rack-1"}
        options["tenant"] = [{"name": "default", "bytes_per_s_max": 5_000_000_000}]
        resources = render(plain, node={"options": options | {"cpus": [0, "0-0"]}})
        pod = pods_of(resources)["terrace"]
        variables, files = inside(pod, resources)
        written = tomllib.loads(files["/etc/terrace"]["node.toml"])
        self.assertEqual(written, written | options | {"cpus": "0,0-0"})
        self.assertNotIn("TERRACED_FAILURE_DOMAIN", variables)
        container = pod["spec"]["containers"][0]
        self.assertEqual([each["containerPort"] for each in container["ports"]], [8410, 8411, 7412])
        self.assertNotRegex(json.dumps(list(resources.values())), r"\b741[01]\b")
        variables |= {"TERRACED_JOIN": "", "TERRACED_CONTROLLER_TOKEN_FILE": ""}
        with running("terraced", container["args"], variables, files) as node:
            token = data_of(resources, "Secret", "terrace-admin")["token"]
            status = (PROGRAMS / "terrace", "--node", node, "node", "status", "--all")
            self.assertIn("rack-1", run(*status, env={"TERRACE_TOKEN": token}))

    def test_engines_have_shared_memory_for_their_ranks_and_an_image(self):
        vllm = next(yaml.safe_load_all(EXAMPLE.read_text()))["spec"]["template"]
        for pod in (vllm["spec"], example("engine")["spec"]):
            mounts = {
                each["mountPath"]: each["name"] for each in pod["containers"][0]["volumeMounts"]
            }
            volumes = {each["name"]: each for each in pod["volumes"]}
            self.assertEqual(volumes[mounts["/dev/shm"]]["emptyDir"]["medium"], "Memory")
        recipe = (DEPLOY / "container/Containerfile.vllm").read_text()
        tested = (ROOT / "python/tests/requirements-official.txt").read_text().split()
        self.assertIn("vllm==" + re.search(r"BASE=\S+:v(\S+)", recipe)[1], tested)

    def test_resources_follow_the_oldest_schemas(self):
        plain = "mode=pool,tls.enabled=false,node.nvme=0,image.pullSecrets={mine}"
        more = f"{CONTROLLER},node.seccompProfile=terrace.json,node.updateStrategy.type=OnDelete"
        for values in (f"{ALL},{more}", plain):
            for resource in render(values, node=HARDWARE if values == plain else None).values():
                if not resource["apiVersion"].startswith(OPERATOR):
                    kubernetes_validate.validate(resource, KUBERNETES[0], strict=True)

    def test_the_programs_run_with_the_options_of_the_pods(self):
        pool = f"{ALL},mode=pool,tls.enabled=false,node.options.promote-hits=3"
        for values in (ALL, f"{pool},{CONTROLLER},tokens.admin={{1,2}}"):
            resources = render(values)
            if "pool" not in values:
                example = yaml.safe_load_all(EXAMPLE.read_text())
                resources |= {(each["kind"], each["metadata"]["name"]): each for each in example}
            with self.subTest(values), contextlib.ExitStack() as stack:
                self.run_pods(resources, stack)

    def run_pods(self, resources, stack):
        pods = pods_of(resources)

        def environment(name):
            variables, files = inside(pods[name], resources)
            scratch = stack.enter_context(container_files(files))
            return dict(zip(variables, below(scratch, variables.values()), strict=True))

        variables, files = inside(pods["terrace-controller"], resources)
        variables["TERRACE_CONTROLLER_ADVERTISE"] = "127.0.0.1"  # there is no DNS
        controller = stack.enter_context(running("terrace-controller", [], variables, files))
        arguments = pods["terrace-index"]["spec"]["containers"][0]["args"]
        given = inside(pods["terrace-index"], resources)
        stack.enter_context(running("terrace-index", arguments, *given))
        variables, files = inside(pods["terrace"], resources)
        for option, value in tomllib.loads(files["/etc/terrace"]["node.toml"]).items():
            if str(value).startswith("/"):  # running() moves the paths of variables
                variables[f"TERRACED_{option.upper()}"] = value
        container = pods["terrace"]["spec"]["containers"][0]
        variables["TERRACED_JOIN"] = controller
        node = stack.enter_context(running("terraced", container["args"], variables, files))
        terrace, here = PROGRAMS / "terrace", {"TERRACE_ENDPOINTS": node}
        probe = container["livenessProbe"]["exec"]["command"]
        run(terrace, *probe[1:], env=environment("terrace") | here)
        admin = environment("terrace") | here
        admin["TERRACE_TOKEN"] = data_of(resources, "Secret", "terrace-admin")["token"]

        def status():
            command = [terrace, "--json", "cluster", "status"]
            return subprocess.run(command, env=admin, capture_output=True, check=False).stdout

        until(lambda: b'"up"' in status(), "the node has joined", 30, pause=0.1)
        (member,) = json.loads(status())["nodes"]
        port = resources["Service", "terrace-index"]["spec"]["ports"][0]["port"]
        self.assertEqual(member["index"], f"terrace-index.default.svc:{port}")
        run(terrace, "--tenant", "chat", "put", EXAMPLE, env=admin)
        if "vllm" in pods:
            run(terrace, "put", EXAMPLE, env=environment("vllm") | here)
            socket = variables["TERRACED_SHM_SOCKET"].removesuffix("/socket")
            for name in ("vllm", "terrace"):
                folders = [each.get("hostPath") for each in pods[name]["spec"]["volumes"]]
                self.assertIn({"path": socket, "type": "DirectoryOrCreate"}, folders)
        container = pods["terrace-locate"]["spec"]["containers"][0]
        self.assertEqual(container["args"], ["--listen-host", "0.0.0.0"])
        command = [terrace, *container["command"][1:], "--port", "0"]
        variables = environment("terrace-locate") | here
        with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE) as locate:
            self.assertIn(b"/query", locate.stdout.readline())
            locate.terminate()

    def test_monitoring_has_the_alerts_the_dashboards_and_their_jobs(self):
        resources = render(ALL, "cache")
        rules = (DEPLOY / "prometheus/terrace.rules.yml").read_text()
        self.assertEqual(resources["PrometheusRule", "cache"]["spec"], yaml.safe_load(rules))
        dashboards = (DEPLOY / "grafana/dashboards").iterdir()
        self.assertEqual(
            resources["ConfigMap", "cache-dashboards"]["data"],
            {f"terrace-{path.name}": path.read_text() for path in dashboards},
        )
        jobs = set()
        for name in ("cache", "cache-controller", "cache-index"):
            monitor, service = resources["ServiceMonitor", name]["spec"], resources["Service", name]
            self.assertEqual(monitor["selector"]["matchLabels"], service["metadata"]["labels"])
            ports = [each["name"] for each in service["spec"]["ports"]]
            self.assertIn(monitor["endpoints"][0]["port"], ports)
            jobs.add(service["metadata"]["labels"][monitor["jobLabel"]])
        self.assertEqual(jobs, set(re.findall(r'job="([^"]+)"', rules)))

    def test_sizes_decide_memory_and_volume(self):
        nodes = render("mode=pool,node.dram=1.5TiB,node.nvme=2Ti")["StatefulSet", "terrace"]["spec"]
        container = nodes["template"]["spec"]["containers"][0]
        self.assertEqual(container["resources"]["limits"]["memory"], f"{(1536 + 4) << 10}Mi")
        volume = nodes["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"]
        self.assertEqual(volume, f"{(2 << 20) * 21 // 20}Mi")
        project = re.search(r"terrace\s+VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())
        self.assertEqual(container["image"], f"registry.example.org/terrace:{project[1]}")

    def test_wrong_values_are_named(self):
        for values, said in (
            ("node.dram=16", "node.dram is 16; give a size in Mi, Gi or Ti"),
            ("node.dram=100Mi", "multiple of 64Mi"),
            ("node.drum=1Gi", "drum"),
            ("tokens.chat={1,2}", "want one of: admin, tenant-default"),
            ("mode=daemonset", "gpuHosts"),
            ("node.options.dram_bytes=1GiB", "the chart sets"),
            ("node.options.data-port=0", "data_port must be a fixed port"),
            ("node.options.rdma=true", "unencrypted_rdma=true"),
            ("node.devices.memory=1Gi", "memory"),
            ("locate.enabled=true,tenants={chat}", "one of tenants: chat"),
        ):
            with self.subTest(values), self.assertRaisesRegex(AssertionError, f"(?s)\n.*{said}"):
                render(values)


if __name__ == "__main__":
    unittest.main()
