"""The program of the image `notes`. It answers each line with the variable GREETING and all notes, after adding it."""

import json
import os
import socketserver


class Notes(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            with open("/data/notes", "ab+") as file:
                file.write(line.lstrip())
                file.flush()
                os.fsync(file.fileno())
                file.seek(0)
                answer = {"greeting": os.environ["GREETING"], "notes": file.read().decode().split()}
            self.wfile.write(json.dumps(answer).encode() + b"\n")


if __name__ == "__main__":
    socketserver.ThreadingTCPServer(("0.0.0.0", 7000), Notes).serve_forever()
