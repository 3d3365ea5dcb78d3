"""The media of a shared tier, with ways to see them that do not depend on a node: a directory, and
a real S3 server on loopback behind a relay that delays and records its requests."""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import http.client
import os
import pathlib
import re
import socket
import subprocess
import threading
import time
import urllib.parse
import uuid
from collections.abc import Iterator
from xml.etree import ElementTree

S3_SERVER = pathlib.Path(__file__).parents[2] / "tests/s3/s3-server"
S3_SERVERS = ("ceph", "seaweedfs")
_LOOPBACK = "127.0.0.1"
_REGION = "us-east-1"
_RELAY_BYTES = 1 << 20
_REQUEST_LINE = re.compile(rb"(GET|PUT|HEAD|DELETE|POST) (/\S*) HTTP/1\.1\r\n")


class Directory:
    def __init__(self, path: pathlib.Path) -> None:
        self.path = path / uuid.uuid4().hex
        self.path.mkdir()
        self.options = ("--shared-directory", str(self.path))  # of a node

    def sizes(self) -> dict[str, int]:
        """Of all files, by their paths in the medium."""
        sizes = {}
        for folder, _, names in os.walk(self.path):
            for file in (pathlib.Path(folder, name) for name in names):
                with contextlib.suppress(FileNotFoundError):
                    sizes[str(file.relative_to(self.path))] = file.stat().st_size
        return sizes

    def read(self, name: str, offset: int, into: memoryview) -> None:
        descriptor = os.open(self.path / name, os.O_RDONLY)
        try:
            os.preadv(descriptor, [into], offset)
        finally:
            os.close(descriptor)

    def drop_caches(self) -> None:
        """As on another host, which has none of the files in its page cache."""
        for name in self.sizes():
            with contextlib.suppress(FileNotFoundError), open(self.path / name, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class S3Server(contextlib.ExitStack):
    """Raises OSError if the server is not installed or does not start."""

    def __init__(self, kind: str, folder: pathlib.Path) -> None:
        super().__init__()
        self.folder = folder / kind
        command = [S3_SERVER, "start", self.folder, kind]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise OSError(f"{kind} did not start: {done.stdout}{done.stderr}")
        self.callback(subprocess.run, [S3_SERVER, "stop", self.folder], check=True)
        url, self.bucket, self._key, self._secret, _ = (
            (self.folder / "endpoint").read_text().split()
        )
        self.port = int(url.rpartition(":")[2])
        self.credentials = self.folder / "credentials"
        profile = f"aws_access_key_id = {self._key}\naws_secret_access_key = {self._secret}\n"
        self.credentials.write_text(f"[default]\n{profile}")
        self.credentials.chmod(0o600)
        self._of_thread = threading.local()

    def get(self, key: str, query: dict[str, str], **headers: str) -> http.client.HTTPResponse:
        """Each thread keeps a connection, so read the whole answer."""
        if not hasattr(self._of_thread, "connection"):
            self._of_thread.connection = http.client.HTTPConnection(_LOOPBACK, self.port)
        connection: http.client.HTTPConnection = self._of_thread.connection
        path = f"/{self.bucket}/{key}"
        text = urllib.parse.urlencode(sorted(query.items()), quote_via=urllib.parse.quote)
        connection.request("GET", f"{path}?{text}", headers=headers | self._signed(path, text))
        answer = connection.getresponse()
        if answer.status not in (http.HTTPStatus.OK, http.HTTPStatus.PARTIAL_CONTENT):
            raise OSError(f"GET {path}: {answer.status} {answer.read()!r}")
        return answer

    def _signed(self, path: str, query: str) -> dict[str, str]:
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        no_body = hashlib.sha256().hexdigest()
        host = f"{_LOOPBACK}:{self.port}"
        headers = {"host": host, "x-amz-content-sha256": no_body, "x-amz-date": now}
        names = ";".join(headers)
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        request = f"GET\n{path}\n{query}\n{lines}\n{names}\n{no_body}"
        scope = f"{now[:8]}/{_REGION}/s3/aws4_request"
        key = f"AWS4{self._secret}".encode()
        for part in scope.split("/"):
            key = hmac.digest(key, part.encode(), "sha256")
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        signature = hmac.digest(key, text.encode(), "sha256").hex()
        fields = f"Credential={self._key}/{scope}, SignedHeaders={names}, Signature={signature}"
        return headers | {"Authorization": f"AWS4-HMAC-SHA256 {fields}"}


class Relay(contextlib.ExitStack):
    """Of HTTP/1.1. `requests` has the method and the path of each one so far."""

    def __init__(self, server_port: int, delay_seconds: float) -> None:
        super().__init__()
        self.requests: list[tuple[str, str]] = []
        self._server_port = server_port
        self._delay_seconds = delay_seconds
        self._listener = self.enter_context(socket.create_server((_LOOPBACK, 0), backlog=256))
        self.callback(self._listener.shutdown, socket.SHUT_RDWR)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.create_connection((_LOOPBACK, self._server_port))
                for ends in (client, server), (server, client):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        with source, contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(_RELAY_BYTES):
                if line := _REQUEST_LINE.match(data):
                    self.requests.append((line[1].decode(), line[2].decode()))
                    time.sleep(self._delay_seconds)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Bucket:
    """A new prefix in the server's bucket."""

    def __init__(self, server: S3Server) -> None:
        self._server = server
        self._prefix = uuid.uuid4().hex
        self.options = self.options_at(server.port)  # of a node

    def options_at(self, port: int) -> tuple[str, ...]:
        url = f"http://{_LOOPBACK}:{port}/{self._server.bucket}/{self._prefix}"
        return "--shared-s3", url, "--shared-s3-credentials-file", str(self._server.credentials)

    def relay(self, delay_seconds: float) -> Relay:
        return Relay(self._server.port, delay_seconds)

    def sizes(self) -> dict[str, int]:
        """Of all files, by their paths in the medium."""
        return dict(self._list())

    def _list(self) -> Iterator[tuple[str, int]]:
        query = {"list-type": "2", "prefix": f"{self._prefix}/"}
        while True:
            page = ElementTree.fromstring(self._server.get("", query).read())
            for file in page.iterfind("{*}Contents"):
                name = file.findtext("{*}Key", "").removeprefix(query["prefix"])
                yield name, int(file.findtext("{*}Size", ""))
            if not (token := page.findtext("{*}NextContinuationToken")):
                return
            query["continuation-token"] = token

    def read(self, name: str, offset: int, into: memoryview) -> None:
        wanted = f"bytes={offset}-{offset + len(into) - 1}"
        self._server.get(f"{self._prefix}/{name}", {}, Range=wanted).readinto(into)

    def drop_caches(self) -> None:
        """The server's caches serve all readers alike."""
