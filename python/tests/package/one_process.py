"""Imports libraries in the given order and then uses each of them twice, all in this process.

Usage: one_process.py ENDPOINT MODULE..."""

import importlib
import sys
from concurrent import futures


def use_terrace(terrace, endpoint):
    with terrace.Client(endpoint) as client:
        files = client.namespace("one process", terrace.Fingerprint(model_id="files"))
        keys, into = files.raw_keys([b"a"]), bytearray(1 << 20)
        files.put(keys, [b"x" * len(into)]).wait().check()
        files.fetch(keys, [into]).wait().check()
        assert into == b"x" * len(into)


def use_torch(torch, _endpoint):
    matrix = torch.eye(256) * 2
    assert (matrix @ matrix).sum().item() == 4 * 256


def use_grpc(grpc, _endpoint):
    """A server and a client, which know no message types."""
    echo = grpc.unary_unary_rpc_method_handler(lambda request, _context: request)
    server = grpc.server(futures.ThreadPoolExecutor(1))
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("terrace.Echo", {"Say": echo})]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        assert channel.unary_unary("/terrace.Echo/Say")(b"hello", timeout=20) == b"hello"
    server.stop(None).wait()


def use_protobuf(struct_pb2, _endpoint):
    message = struct_pb2.Struct()
    message.update({"name": "terrace", "list": [1, 2, 3]})
    assert struct_pb2.Struct.FromString(message.SerializeToString()) == message


def use_flight(flight, _endpoint):
    """pyarrow's own gRPC and protobuf."""
    pyarrow = importlib.import_module("pyarrow")
    table = pyarrow.table({"n": list(range(1000))})

    class Server(flight.FlightServerBase):
        def do_get(self, _context, _ticket):
            return flight.RecordBatchStream(table)

    server = Server("grpc://127.0.0.1:0")
    with server, flight.connect(f"grpc://127.0.0.1:{server.port}") as client:
        assert client.do_get(flight.Ticket(b"")).read_all() == table


USES = {
    "terrace": use_terrace,
    "torch": use_torch,
    "grpc": use_grpc,
    "google.protobuf.struct_pb2": use_protobuf,
    "pyarrow.flight": use_flight,
}


def main():
    endpoint, *names = sys.argv[1:]
    modules = {name: importlib.import_module(name) for name in names}
    for _ in range(2):
        for name, module in modules.items():
            USES[name](module, endpoint)


if __name__ == "__main__":
    main()
