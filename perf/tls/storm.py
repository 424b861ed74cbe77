"""Opens thousands of RESP connections at once and logs in on each."""

import selectors
import socket
import ssl
import time

TIMEOUT_SECONDS = 120


def repeat_when_readable(step):
    """Yields until `step` no longer blocks, and returns its result."""
    while True:
        try:
            return step()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError, BlockingIOError):
            yield


def log_in(client, password):
    if password:
        yield from repeat_when_readable(client.do_handshake)
    client.send(f"AUTH bench {password}\r\n".encode() if password else b"SELECT 0\r\n")
    if (yield from repeat_when_readable(lambda: client.recv(100))) != b"+OK\r\n":
        raise ConnectionError("the node refused the login")


class Storm:
    def __init__(self, port, password):
        self.port = port
        self.password = password
        self.tls = ssl.create_default_context(cafile="ca.crt")
        self.pending = selectors.DefaultSelector()
        self.connected = []
        self.retries = 0

    def connect_clients(self, count):
        """Starts all connections before it continues any. A client that fails connects again."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        for _ in range(count):
            self.start_client()
        while len(self.connected) < count:
            assert time.monotonic() < deadline, f"only {len(self.connected)} clients have logged in"
            for key, _ in self.pending.select(timeout=1):
                self.advance_client(key.fileobj, key.data)

    def start_client(self):
        client = socket.socket()
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.connect(("127.0.0.1", self.port))
        client.setblocking(False)
        if self.password:
            client = self.tls.wrap_socket(client, server_hostname="127.0.0.1", do_handshake_on_connect=False)
        self.pending.register(client, selectors.EVENT_WRITE, log_in(client, self.password))

    def advance_client(self, client, login):
        self.pending.unregister(client)
        try:
            next(login)
            self.pending.register(client, selectors.EVENT_READ, login)
        except StopIteration:
            self.connected.append(client)
        except OSError:
            client.close()
            self.retries += 1
            self.start_client()

    def close(self):
        for client in self.connected:
            client.close()
