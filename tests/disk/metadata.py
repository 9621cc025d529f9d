"""Answers one request for instance metadata, on standard input and output. QEMU starts it.

The only argument is a JSON file with the answer for each path.
"""

import json
import pathlib
import sys

path = sys.stdin.readline().split()[1]
while sys.stdin.readline().strip():
    pass
body = json.loads(pathlib.Path(sys.argv[1]).read_text()).get(path)
status, body = ("404 Not Found", "") if body is None else ("200 OK", body)
head = f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
sys.stdout.write(head + body)
