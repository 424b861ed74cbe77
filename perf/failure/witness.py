"""A client that counts failed requests and lost writes. The load generator cannot: it repeats no request."""

import http.client
import itertools
import json
import threading
import uuid

PAUSE_SECONDS = 0.02
# Above the deadline of a request, so that a node that runs can report its failure.
TIMEOUT_SECONDS = 6


class Witness(threading.Thread):
    """Writes a new key and reads an earlier one through each node in turn."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.stopping = threading.Event()
        self.acknowledged = []
        self.failed_writes = 0
        self.failed_reads = 0

    def run(self):
        for turn in itertools.count():
            if self.stopping.wait(PAUSE_SECONDS):
                return
            key = uuid.uuid4().hex
            if self.send_request(turn, "PUT", key, {"Idempotency-Key": key}) == 200:
                self.acknowledged.append(key)
            else:
                self.failed_writes += 1
            if self.acknowledged:
                earlier = self.acknowledged[len(self.acknowledged) // 2]
                self.failed_reads += self.send_request(turn, "GET", earlier, {}) != 200

    def send_request(self, turn, method, key, headers):
        """Returns the status. Tries another node only if one does not respond or shuts down."""
        nodes = sorted(self.cluster.ready)
        body = json.dumps({"value": "v"}) if method == "PUT" else None
        for at in range(turn, turn + len(nodes)):
            node = nodes[at % len(nodes)]
            connection = http.client.HTTPConnection(self.cluster.address(node, 2), timeout=TIMEOUT_SECONDS)
            try:
                connection.request(method, f"/kv/{key}", body, {"Deadline": "5s", **headers})
                status = connection.getresponse().status
                if status == 200 or node in self.cluster.ready:
                    return status
            except (OSError, http.client.HTTPException):
                pass
            finally:
                connection.close()
        return None

    def count_lost_writes(self):
        self.stopping.set()
        self.join()
        headers = {"R": "all", "Quorum-Mode": "strict"}
        return sum(self.send_request(0, "GET", key, headers) != 200 for key in self.acknowledged)
