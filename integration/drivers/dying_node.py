"""A stand-in for an entry node that dies between a commit and its reply."""

import asyncio
import contextlib
import socket
import struct

SSL_REQUEST = struct.pack("!ii", 8, 80877103)
COMMITTED = b"C" + struct.pack("!i", 11) + b"COMMIT\0"


class DyingNode:
    """Relays to a real node until a COMMIT succeeds. Then it cuts its connections and refuses new ones."""

    def __init__(self, node):
        self.host, self.port = node.split(":")
        self.clients = []
        self.died = False

    async def __aenter__(self):
        self.server = await asyncio.start_server(self.relay, "127.0.0.1", 0, reuse_address=True)
        self.bound = self.server.sockets[0].getsockname()
        self.address = "%s:%d" % self.bound
        self.holder = socket.socket()
        self.holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return self

    async def __aexit__(self, *_):
        self.server.close()
        self.holder.close()

    def die(self):
        self.died = True
        self.server.close()
        # So that the kernel gives the port to no other listener.
        self.holder.bind(self.bound)
        for client in self.clients:
            client.transport.abort()

    async def relay(self, from_client, to_client):
        self.clients.append(to_client)
        from_node, to_node = await asyncio.open_connection(self.host, self.port)
        with contextlib.closing(to_client), contextlib.closing(to_node):
            await asyncio.gather(
                self.requests(from_client, to_client, to_node),
                self.replies(from_node, to_client),
                return_exceptions=True,
            )

    async def requests(self, from_client, to_client, to_node):
        with contextlib.closing(to_node):
            first = await from_client.readexactly(8)
            if first == SSL_REQUEST:
                # The replies must stay readable.
                to_client.write(b"N")
            else:
                to_node.write(first)
            while data := await from_client.read(65536):
                to_node.write(data)

    async def replies(self, from_node, to_client):
        with contextlib.closing(to_client):
            while not self.died:
                header = await from_node.readexactly(5)
                message = header + await from_node.readexactly(int.from_bytes(header[1:], "big") - 4)
                if message == COMMITTED:
                    self.die()
                else:
                    to_client.write(message)
