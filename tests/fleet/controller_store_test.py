#!/usr/bin/env python3
"""Goal: /health says whether the controller's store takes writes, names the cause if not, and
recovers without a report. The controller follows changes of etcd's users, and keeps its lease when
a server hangs. Method: real controllers, and real servers of etcd on loopback.

Usage: controller_store_test.py DIRECTORY_OF_PROGRAMS"""

import base64
import json
import pathlib
import re
import resource
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.error
import urllib.request

from support.ports import free_port, reserved_port
from support.servers import ANY_SERVICE_PORTS, Server
from support.waiting import until

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
PATIENCE_S = 60
PASSWORD = "not a secret"


def read(url, headers=None, data=None, context=None):
    """Status and text of a page. 0: nothing listens."""
    request = urllib.request.Request(url, data, headers or {})
    try:
        with urllib.request.urlopen(request, timeout=PATIENCE_S, context=context) as page:
            return page.status, page.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.read().decode()
    except OSError as failed:
        return 0, str(failed)


def wait_for(pattern, look):
    until(lambda: re.search(pattern, look()), f"{pattern!r} is found", PATIENCE_S, details=look)


class StoreTest(unittest.TestCase):
    def setUp(self):
        self.root = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="terrace-")))

    def start(self, *words):
        """Returns the process of a program that prints no ready line."""
        process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process


class Controller(Server):
    def __init__(self, test, *flags, **options):
        command = [PROGRAMS / "terrace-controller", "--dev", *ANY_SERVICE_PORTS, *flags]
        super().__init__(command, **options)
        test.addCleanup(self.kill)

    def page(self, path):
        status, text = read(f"http://127.0.0.1:{self.ready['metrics_port']}/{path}")
        return f"{status} {text}"

    def logs(self, pattern):
        wait_for(pattern, self.log)

    def is_healthy(self):
        wait_for("^200 ", lambda: self.page("health"))

    def fails_with(self, cause):
        wait_for(f"^503 .*{cause}", lambda: self.page("health"))

    def leads(self):
        wait_for("\nterrace_controller_leads 1\n", lambda: self.page("metrics"))


class Etcd:
    """A server. `peers`: the URLs of all servers of its cluster, of which it is `number`."""

    def __init__(self, test, *flags, trust=None, peers=None, number=0):
        peers = peers or [f"http://127.0.0.1:{test.enterContext(reserved_port())}"]
        self.address = f"127.0.0.1:{test.enterContext(reserved_port())}"
        self.url = f"{'https' if trust else 'http'}://{self.address}"
        self.test, self.trust = test, trust
        self.words = [
            "etcd",
            "--name",
            str(number),
            "--data-dir",
            test.root / f"etcd-{number}",
            "--listen-client-urls",
            self.url,
            "--advertise-client-urls",
            self.url,
            "--listen-peer-urls",
            peers[number],
            "--initial-advertise-peer-urls",
            peers[number],
            "--initial-cluster",
            ",".join(f"{i}={peer}" for i, peer in enumerate(peers)),
            "--bcrypt-cost",
            "4",
            *flags,
        ]
        self.start()

    def start(self):
        self.process = self.test.start(*self.words)

    def post(self, call, token=None, **body):
        return read(
            f"{self.url}/v3/{call}",
            token and {"Authorization": token},
            json.dumps(body).encode(),
            self.trust,
        )

    def ask(self, call, token=None, **body):
        wait_for("^200", lambda: str(read(f"{self.url}/health", context=self.trust)[0]))
        status, text = self.post(call, token, **body)
        self.test.assertEqual(status, 200, text)
        return json.loads(text)

    def add_root(self):
        """Returns the flags with which a controller logs in."""
        self.ask("auth/role/add", name="root")
        self.ask("auth/user/add", name="root", password=PASSWORD)
        self.ask("auth/user/grant", user="root", role="root")
        (self.test.root / "password").write_text(PASSWORD + "\n")
        return ["--etcd-user", "root", "--etcd-password-file", self.test.root / "password"]

    def as_root(self, call, **body):
        token = self.ask("auth/authenticate", name="root", password=PASSWORD)["token"]
        return self.ask(call, token, **body)


class Directory(StoreTest):
    def test_health_follows_the_directory(self):
        data = self.root / "data"
        controller = Controller(self, "--data-directory", data)
        controller.is_healthy()
        data.rename(self.root / "away")
        controller.fails_with(f"{data}.*No such file")
        (self.root / "away").rename(data)
        controller.is_healthy()

    def test_a_directory_without_space_is_not_healthy(self):
        def limit_files():  # in place of a full device, which only root can make
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (32 << 10, 32 << 10))

        controller = Controller(self, "--data-directory", self.root, preexec_fn=limit_files)
        controller.fails_with("reserve space in")

    def test_parameters_that_cannot_be_read_are_not_healthy(self):
        (self.root / "PARAMETERS").symlink_to("PARAMETERS")
        controller = Controller(self, "--data-directory", self.root)
        controller.fails_with("PARAMETERS")
        (self.root / "PARAMETERS").unlink()
        controller.is_healthy()


@unittest.skipUnless(shutil.which("etcd"), "no etcd: install it with tools/setup --etcd")
class WithEtcd(StoreTest):
    def leader_and_follower(self, *flags):
        leader = Controller(self, *flags)
        leader.leads()
        both = [leader, Controller(self, *flags)]
        for each in both:
            each.is_healthy()
        return both

    def test_health_follows_an_etcd_that_dies(self):
        etcd = Etcd(self)
        both = self.leader_and_follower("--etcd", etcd.url)
        etcd.process.kill()
        etcd.process.wait()
        for each in both:
            each.fails_with(etcd.address)
        etcd.start()
        for each in both:
            each.is_healthy()

    def test_health_follows_an_etcd_that_is_full(self):
        etcd = Etcd(self, "--quota-backend-bytes", str(1 << 20))
        both = self.leader_and_follower("--etcd", etcd.address)
        too_much = base64.b64encode(bytes(1 << 20)).decode()
        self.assertIn("space exceeded", etcd.post("kv/put", key="eA==", value=too_much)[1])
        for each in both:
            each.fails_with("etcd is full")
        [alarm] = json.loads(etcd.post("maintenance/alarm")[1])["alarms"]
        etcd.post("maintenance/alarm", action="DEACTIVATE", **alarm)
        for each in both:
            each.is_healthy()
        # The checks made no revision. The only one after etcd's first is the leader's key.
        self.assertEqual(etcd.ask("kv/range", key="eA==")["header"]["revision"], "2")

    def test_it_logs_in_again_or_not_at_all(self):
        key = self.root / "key"  # a signed token contains the revision of the users
        subprocess.run(
            ["openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key],
            check=True,
        )
        etcd = Etcd(self, "--auth-token", f"jwt,priv-key={key},sign-method=ES256")
        flags = ["--etcd", etcd.address, "--etcd-lease-s", "60", *etcd.add_root()]
        controller = Controller(self, *flags)
        controller.leads()  # authentication is not enabled
        # Only a new login notices a wrong password, so each failure proves one.
        for change in (
            lambda: etcd.ask("auth/enable"),
            lambda: etcd.as_root("auth/role/add", name="another"),
        ):
            (self.root / "password").write_text("wrong\n")
            change()
            controller.fails_with("authentication failed.*etcd-password-file")
            (self.root / "password").write_text(PASSWORD)
            controller.is_healthy()
        etcd.as_root("auth/disable")
        controller.process.terminate()  # it gives the lease back with a token that is of no use now
        controller.process.wait()
        leader = base64.b64encode(b"/terrace/controller/leader").decode()
        self.assertNotIn("kvs", etcd.ask("kv/range", key=leader))
        output = json.dumps(controller.ready) + controller.process.stdout.read()
        self.assertNotIn(PASSWORD, controller.log() + output)

    def test_tls_and_password_or_the_option_that_is_missing(self):
        for name in ("etcd", "other"):
            subprocess.run(
                [
                    "openssl",
                    "req",
                    "-x509",
                    "-newkey",
                    "ec",
                    "-pkeyopt",
                    "ec_paramgen_curve:prime256v1",
                    "-nodes",
                    "-subj",
                    f"/CN={name}",
                    "-addext",
                    "subjectAltName=IP:127.0.0.1",
                    "-keyout",
                    f"{name}.key",
                    "-out",
                    name,
                ],
                cwd=self.root,
                check=True,
                capture_output=True,
            )
        ca = self.root / "etcd"
        etcd = Etcd(
            self,
            "--cert-file",
            ca,
            "--key-file",
            self.root / "etcd.key",
            trust=ssl.create_default_context(cafile=ca),
        )
        login = etcd.add_root()
        etcd.ask("auth/enable")
        Controller(self, "--etcd", etcd.url, "--etcd-ca", ca, *login).leads()
        for flags, cure in (
            ([], "set etcd-ca"),
            (["--etcd-ca", ca], "set etcd-user"),
            (["--etcd-ca", self.root / "other"], "a CA in etcd-ca"),
        ):
            controller = Controller(self, "--etcd", etcd.address, *flags)
            controller.fails_with(cure)
            controller.logs(f"event=election_failed.*{cure}")

    def test_after_sigterm_no_controller_waits_for_the_lease(self):
        flags = ["--etcd", Etcd(self).address, "--etcd-lease-s", "600", "--advertise", "::1"]
        leader, follower = self.leader_and_follower(*flags)
        leader.process.terminate()
        port = follower.ready["control_port"]
        follower.logs(rf'event=controller_leads .*address="?\[::1\]:{port}')

    def test_the_leader_keeps_its_lease_when_a_server_hangs(self):
        peers = [f"http://127.0.0.1:{free_port()}" for _ in range(3)]
        servers = [Etcd(self, peers=peers, number=number) for number in range(3)]
        servers[0].ask("kv/range", key="eA==")

        def leads_etcd(server):
            status = server.ask("maintenance/status")
            return status["leader"] == status["header"]["member_id"]

        servers.sort(key=leads_etcd)  # a new leader of etcd would renew all leases
        lease_s = 4  # a call of 3 s would outlast it
        controller = Controller(
            self, "--etcd", " ".join(each.url for each in servers), "--etcd-lease-s", str(lease_s)
        )
        controller.leads()
        servers[0].process.send_signal(signal.SIGSTOP)
        end = time.monotonic() + lease_s + 1
        while time.monotonic() < end:
            self.assertIn("\nterrace_controller_leads 1\n", controller.page("metrics"))
            time.sleep(0.05)
        controller.is_healthy()


if __name__ == "__main__":
    unittest.main()
