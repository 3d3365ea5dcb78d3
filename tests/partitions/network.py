"""Hosts in network namespaces, connected by bridges that lie in a namespace of their own.

The namespaces have names only while they are set up. After that descriptors hold them, and the
programs in them die with this process. So nothing is left, even after SIGKILL."""

import contextlib
import ctypes
import os
import pathlib
import secrets
import subprocess
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from wire import Wire, open_tap

CLONE_NEWNET = 0x40000000
UNUSED_MAC = "02:00:00:00:ff:ff"
# On a slow wire, the slow start of TCP would add round trips that the protocol does not need.
# So would BBR, which shrinks its window to what the fast wire needed.
WIDE_WINDOWS = "initcwnd 500 initrwnd 500 congctl reno"
SOCKET_BUFFER_BYTES = "4096 1048576 4194304"  # least, at first, and most
LIBC = ctypes.CDLL(None, use_errno=True)


class NotPermittedError(Exception):
    """This process may not make network namespaces."""


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def enter(namespace: int) -> None:
    if LIBC.setns(namespace, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


class Network:
    """`hosts` gives the bridges of each host. No host forwards packets, so a host has no route to
    the hosts of other bridges. A host in `wired` has one bridge, and a Wire to it in `wires`."""

    def __init__(self, hosts: Mapping[str, Sequence[str]], wired: Collection[str] = ()) -> None:
        self.hosts = hosts
        self.wires: dict[str, Wire] = {}
        self.bridges = sorted({bridge for bridges in hosts.values() for bridge in bridges})
        self.processes: list[subprocess.Popen[str]] = []
        self.namespaces: dict[str, int] = {}
        prefix = f"terrace-{secrets.token_hex(4)}-"
        with contextlib.ExitStack() as names:
            for host in ("switch", *hosts):
                made = subprocess.run(
                    ["ip", "netns", "add", prefix + host],
                    capture_output=True,
                    text=True,
                    check=False,
                )
                if made.returncode != 0:
                    raise NotPermittedError(made.stderr.strip())
                names.callback(ip, f"netns delete {prefix}{host}")
                self.namespaces[host] = os.open(f"/run/netns/{prefix}{host}", os.O_RDONLY)
            self._make_links(prefix, wired)
        for host in hosts:
            self._configure(host)

    def close(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.communicate()
        for wire in self.wires.values():
            wire.close()
        for namespace in self.namespaces.values():
            os.close(namespace)

    def address(self, host: str, bridge: str) -> str:
        return "10.0.{}.{}".format(*self._numbers(host, bridge))

    @contextlib.contextmanager
    def on(self, host: str) -> Iterator[None]:
        """Sockets and processes that this thread makes meanwhile belong to the host."""
        with open("/proc/thread-self/ns/net", "rb") as before:
            enter(self.namespaces[host])
            try:
                yield
            finally:
                enter(before.fileno())

    def start(self, host: str, *command: object, **options: Any) -> subprocess.Popen[str]:
        """Starts a program, which runs until close() at the latest. `options`: of Popen."""
        words = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
        with self.on(host):
            self.processes.append(subprocess.Popen(words, text=True, **options))
        return self.processes[-1]

    @contextlib.contextmanager
    def cut(self, host: str, *bridges: str) -> Iterator[None]:
        """Drops all packets between the host and these bridges, or all of its bridges. The links
        stay up, so no sender gets an error."""
        ports = {self._port(host, bridge): bridge for bridge in bridges or self.hosts[host]}
        with self.on("switch"):
            ip(*(f"link set dev {port} nomaster" for port in ports))
        try:
            yield
        finally:
            with self.on("switch"):
                ip(*(f"link set dev {port} master {bridge}" for port, bridge in ports.items()))

    @contextlib.contextmanager
    def block(self, host: str, others: Collection[str], bridge: str) -> Iterator[None]:
        """Drops the packets from the host to these others, as a wrong rule of a firewall does."""

        def send_to(macs: Mapping[str, str]) -> None:
            entry = "neighbour replace {} lladdr {} dev {} nud permanent"
            with self.on(host):
                ip(*(entry.format(self.address(to, bridge), macs[to], bridge) for to in others))

        send_to(dict.fromkeys(others, UNUSED_MAC))
        try:
            yield
        finally:
            send_to({other: self._mac(other, bridge) for other in others})

    def _numbers(self, host: str, bridge: str) -> tuple[int, int]:
        return self.bridges.index(bridge) + 1, list(self.hosts).index(host) + 1

    def _subnet(self, bridge: str) -> str:
        return f"10.0.{self.bridges.index(bridge) + 1}.0/24"

    def _port(self, host: str, bridge: str) -> str:
        return "port{}-{}".format(*self._numbers(host, bridge))

    def _mac(self, host: str, bridge: str) -> str:
        return "02:00:00:00:{:02x}:{:02x}".format(*self._numbers(host, bridge))

    def _make_links(self, prefix: str, wired: Collection[str]) -> None:
        commands = [f"link add name {bridge} up type bridge" for bridge in self.bridges]
        for host, bridges in self.hosts.items():
            for bridge in bridges:
                port, mac = self._port(host, bridge), self._mac(host, bridge)
                if host in wired:
                    self._make_wire(host, bridge)
                else:
                    commands.append(
                        f"link add name {port} type veth"
                        f" peer name {bridge} address {mac} netns {prefix}{host}"
                    )
                commands.append(f"link set dev {port} master {bridge} up")
        with self.on("switch"):
            ip(*commands)

    def _make_wire(self, host: str, bridge: str) -> None:
        with self.on("switch"):
            port = open_tap(self._port(host, bridge))
        with self.on(host):
            self.wires[host] = Wire(port, open_tap(bridge))
            ip(f"link set dev {bridge} address {self._mac(host, bridge)}")

    def _configure(self, host: str) -> None:
        commands = ["link set dev lo up"]
        for bridge in self.hosts[host]:
            commands += [
                f"address add {self.address(host, bridge)}/24 dev {bridge}",
                f"link set dev {bridge} up",
                f"route change {self._subnet(bridge)} dev {bridge} {WIDE_WINDOWS}",
            ]
            # An ARP request without an answer would tell the sender of the partition.
            commands += [
                f"neighbour add {self.address(other, bridge)} lladdr {self._mac(other, bridge)}"
                f" dev {bridge} nud permanent"
                for other, bridges in self.hosts.items()
                if other != host and bridge in bridges
            ]
        with self.on(host):
            ip(*commands)
            for buffer in "tcp_rmem", "tcp_wmem":
                pathlib.Path("/proc/sys/net/ipv4", buffer).write_text(SOCKET_BUFFER_BYTES)
