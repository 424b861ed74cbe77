"""Spring, Laravel, phpredis, redis_exporter, valkey-cli and the sample for haproxy. WORK has the built Java."""

import json
import os
import re
import signal
import subprocess
import unittest
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, build_opener, urlopen

from nodes import PORT, Nodes, ask, wait_until

TOOL_PORT = PORT + 8
TOOL_URL = f"http://127.0.0.1:{TOOL_PORT}"


class Tools(unittest.TestCase):
    def setUp(self) -> None:
        self.nodes = self.enterContext(Nodes(3))
        self.port = self.nodes.ports[0]

    def start(self, *command: str, stdout: int | None = None) -> subprocess.Popen[str]:
        process = self.enterContext(subprocess.Popen(command, stdout=stdout, text=True))
        self.addCleanup(process.kill)
        return process

    def test_spring_logs_in_queries_and_logs_out(self) -> None:
        path = f"{os.environ['WORK']}/spring"
        settings = f"""--server.address=127.0.0.1 --server.port={TOOL_PORT} --spring.security.user.password=secret
            --spring.data.redis.url=redis://127.0.0.1:{self.port} --logging.level.root=warn"""
        self.start("java", "-cp", f"{path}/*:{path}/classes", "shop.Shop", *settings.split())
        browser = build_opener(HTTPCookieProcessor())
        browser.addheaders = [("Accept", "text/html,*/*")]

        def fetch(page: str, form: bytes | None = None) -> str:
            return browser.open(TOOL_URL + page, form).read().decode()

        def submit(page: str, **fields: str) -> str:
            token = re.search(r'name="_csrf".*value="(.*?)"', fetch(page))[1]
            return fetch(page, urlencode(fields | {"_csrf": token}).encode())

        wait_until("Spring serves", lambda: fetch("/login"))
        before = ask(self.port, "KEYS spring:*")
        self.assertEqual(submit("/login", username="user", password="secret"), "hello user")
        (session,) = ask(self.port, "KEYS spring:*")
        self.assertNotIn(session, before)
        self.assertEqual(fetch("/items"), '[["1"],["2","3"],2,0]')
        submit("/logout")
        self.assertIn("Please sign in", fetch("/"))

    def test_monitors_see_the_keys(self) -> None:
        ask(self.port, "MSET a 1 b 2 c three")
        wait_until("the keys are counted", lambda: b"keys=3" in ask(self.port, "INFO"))
        cli = ["valkey-cli", "-p", str(self.port)]
        lines = self.start("stdbuf", "-oL", *cli, "--stat", stdout=subprocess.PIPE).stdout
        self.assertRegex([next(lines) for _ in range(4)][-1], r"^3 +[\d.]+[KM] +\d+ +0 +\d+ \(\+\d+\) +\d+")
        self.assertIn("3 strings with 10 bytes", subprocess.check_output([*cli, "--memkeys"], text=True))
        flags = [f"-redis.addr=127.0.0.1:{self.port}", f"-web.listen-address=127.0.0.1:{TOOL_PORT}"]
        self.start("prometheus-redis-exporter", *flags)
        wait_until("the exporter serves", lambda: urlopen(TOOL_URL).read())
        metrics = urlopen(f"{TOOL_URL}/metrics").read().decode()
        self.assertIn('redis_db_keys{db="db0"} 3\n', metrics)
        for name in ("up", "memory_used_bytes", "commands_processed_total", "connected_clients"):
            self.assertRegex(metrics, rf"\nredis_{name} [1-9]")

    def test_phpredis_raises_at_a_script_on_two_keys(self) -> None:
        code = f"""$client = new Redis(); $client->connect("127.0.0.1", {self.port});
            try {{ $client->eval("return 1", ["a", "b"], 2); }}
            catch (RedisException $error) {{ echo $error->getMessage(); }}"""
        self.assertIn("one key only", subprocess.check_output(["php", "-r", code], text=True))

    def test_haproxy_leads_past_a_dead_node(self) -> None:
        ports = {4700: TOOL_PORT + 1, 4701: TOOL_PORT}
        for index, port in enumerate(self.nodes.ports):
            ports |= {4722 + 10 * index: port - 3, 6379 + 10 * index: port}
        sample = (Path(__file__).parents[3] / "deploy/haproxy.cfg").read_text()
        path = Path(self.nodes.directory.name, "haproxy.cfg")
        path.write_text(re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda found: str(ports[int(found[0])]), sample))
        self.start("haproxy", "-f", str(path))
        wait_until("haproxy serves", lambda: ask(TOOL_PORT, "SET k v") == "+OK")
        self.nodes.stop(self.port, signal.SIGKILL)
        self.assertEqual([ask(TOOL_PORT, "GET k") for _ in range(9)], [b"v"] * 9)


class Laravel(unittest.TestCase):
    def test_cache_limiter_and_lock_are_shared_by_the_nodes(self) -> None:
        expected = {
            "add": [True, False, 2],
            "many": {"a": [1], "b": "x", "c": None},
            "tags": ["v", True, None],
            "limiter": [True] * 5 + [False] * 3,
            "lock": [True, False, False, True, True],
        }
        for count in (1, 3):
            with self.subTest(nodes=count), Nodes(count) as nodes:
                command = ["php", Path(__file__).parent / "laravel/features.php", *map(str, nodes.ports)]
                self.assertEqual(json.loads(subprocess.check_output(command)), expected)


if __name__ == "__main__":
    unittest.main()
