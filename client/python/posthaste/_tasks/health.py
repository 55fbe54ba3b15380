"""A worker's health and metrics over HTTP."""

import socket
import socketserver
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler

_REQUEST_SECONDS_MAX = 10


def serve_health(host: str, port: int, status: Callable[[], tuple[str | None, str]]) -> int:
    """Answers in the background, and returns the port."""

    class Handler(BaseHTTPRequestHandler):
        timeout = _REQUEST_SECONDS_MAX

        def do_GET(self) -> None:
            problem, metrics = status()
            answers = {
                "/healthz": (200, "ok\n"),
                "/readyz": (503, f"{problem}\n") if problem else (200, "ready\n"),
                "/metrics": (200, metrics),
            }
            code, text = answers.get(self.path.partition("?")[0], (404, f"try {', '.join(answers)}\n"))
            self.send_response(code)
            self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
            self.send_header("Content-Length", str(len(body := text.encode())))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            """Probes would fill the log."""

    class Server(socketserver.ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        allow_reuse_address = daemon_threads = True

    server = Server((host, port), Handler)
    threading.Thread(target=server.serve_forever, name="posthaste-health", daemon=True).start()
    return server.server_address[1]
