"""Opens thousands of RESP connections at once and logs in on each."""

import contextlib
import random
import socket
import ssl

TIMEOUT_SECONDS = 30


class Storm:
    def __init__(self, port, password):
        self.port = port
        self.password = password
        self.tls = ssl.create_default_context(cafile="ca.crt")
        # Some systems configure P-384, with which this process would be several times slower.
        self.tls.set_ecdh_curve("X25519")
        self.connected = []
        self.retries = 0

    def connect_clients(self, count):
        """Starts all handshakes, then finishes them in order.

        One process plays all clients and needs about 1 ms for each, so the node's timeout of 10 s may
        end the last handshakes. Those clients connect again.
        """
        for client in [self.start_handshake() for _ in range(count)]:
            try:
                self.log_in(client)
            except OSError:
                client.close()
                self.retries += 1
                self.log_in(self.start_handshake())

    def start_handshake(self):
        # With a single source address, the kernel's search for a free port would take most of the time.
        source = (f"127.0.1.{random.randrange(1, 255)}", 0)
        client = socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS, source)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.password:
            client.setblocking(False)
            client = self.tls.wrap_socket(client, server_hostname="127.0.0.1", do_handshake_on_connect=False)
            with contextlib.suppress(ssl.SSLWantReadError):
                client.do_handshake()
            client.settimeout(TIMEOUT_SECONDS)
        return client

    def log_in(self, client):
        client.sendall(f"AUTH bench {self.password}\r\n".encode() if self.password else b"SELECT 0\r\n")
        if client.recv(100) != b"+OK\r\n":
            raise ConnectionError("the node has closed the connection or refused the login")
        self.connected.append(client)

    def close(self):
        for client in self.connected:
            client.close()
