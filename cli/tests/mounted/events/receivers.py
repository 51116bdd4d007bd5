"""A web server and a mail server on loopback.

They store each message as a line of a file that is named after its path, or `mail`. The path
`/hung` never answers, and `/revoked` refuses with its own name.
"""

import http.server
import os
import socketserver
import threading


class Web(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        with open(self.path[1:], "ab") as file:
            file.write(body + b"\n")
        if self.path == "/hung":
            threading.Event().wait()
        self.send_response({"/broken": 500, "/revoked": 404}.get(self.path, 200))
        self.end_headers()
        self.wfile.write(f"no hook at {self.path}".encode())

    def log_message(self, *_):
        pass


class Mail(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line == b"DATA\r\n":
                self.wfile.write(b"354 go on\r\n")
                lines = list(iter(self.rfile.readline, b".\r\n"))
                with open("mail", "ab") as file:
                    file.write(b"".join(lines).replace(b"\r\n", b"|") + b"\n")
            self.wfile.write(b"250 ok\r\n")


web = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Web)
mail = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Mail)
with open("new", "w") as file:
    print(f"web=http://127.0.0.1:{web.server_address[1]}", file=file)
    print(f"smtp=smtp://127.0.0.1:{mail.server_address[1]}", file=file)
os.rename("new", "receivers")
threading.Thread(target=mail.serve_forever, daemon=True).start()
web.serve_forever()
