"""Tasks run as programs of their own, and report to a server on 127.0.0.1 that was there before them."""

import http.server
import subprocess
import sys
import threading

TASK = """
import os, sys, urllib.request
while not os.path.exists("go"): sum(range(500_000))
urllib.request.urlopen(sys.argv[1], timeout=10)
"""
reports = []


class Tracker(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        reports.append(self.path)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


server = http.server.HTTPServer(("127.0.0.1", 0), Tracker)
threading.Thread(target=server.serve_forever, daemon=True).start()
tasks = [
    subprocess.Popen(
        [sys.executable, "-c", TASK, f"http://127.0.0.1:{server.server_port}/{n}"], stderr=subprocess.PIPE, text=True
    )
    for n in range(3)
]
print("ready", tasks[0].pid, flush=True)
errors = [line for task in tasks for line in task.communicate()[1].splitlines()[-1:]]
print("GOOD" if len(reports) == 3 else f"BAD: {len(reports)} of 3 reports; {errors[0]}")
