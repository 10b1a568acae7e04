#!/usr/bin/python3
"""An HTTPS server on port 8006 that prints each form, and answers without a valid proof.

It reloads as pveproxy does: loading takes a while, and old workers accept connections for 5 s more.
"""

import itertools
import signal
import socketserver
import ssl
import time
from http.server import BaseHTTPRequestHandler

LOADING, OVERLAP = 2, 5


def load():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/etc/pve/local/pve-ssl.pem", "/etc/pve/local/pve-ssl.key")
    return context


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        body = b'{"data": {"text": "", "proof": "%s"}}' % (b"0" * 64)
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(socketserver.TCPServer):
    old = new = load()
    loaded_at = 0.0
    turns = itertools.cycle([True, False])

    def reload(self, *_):
        self.old, self.new, self.loaded_at = self.new, load(), time.monotonic() + LOADING

    def get_request(self):
        connection, peer = super().get_request()
        age = time.monotonic() - self.loaded_at
        is_old = age < 0 or (age < OVERLAP and next(self.turns))
        return (self.old if is_old else self.new).wrap_socket(connection, server_side=True), peer


server = Server(("127.0.0.1", 8006), Handler)
signal.signal(signal.SIGHUP, server.reload)
server.serve_forever()
