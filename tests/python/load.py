"""The clients of tests/src/load.rs. Each line of input is answered with the failures since the last one."""

import http.client
import json
import sys
import threading
import time

targets = sys.argv[1:]
finished = [0] * len(targets)
failures = []


def client(index):
    address, _, host = targets[index].partition("=")
    connection = http.client.HTTPConnection(address, timeout=15)
    while True:
        method, body = ("POST", b"x" * 2000) if finished[index] % 2 else ("GET", None)
        try:
            connection.request(method, "/", body, {"Host": host or address})
            response = connection.getresponse()
            text = response.read()
            problem = response.status != 200 and f"{response.status} {text[:300]}"
        except (OSError, http.client.HTTPException) as error:
            problem = repr(error)
            connection.close()
        if problem:
            failures.append(f"{time.strftime('%T')} {method} {targets[index]}: {problem}")
        finished[index] += 1
        time.sleep(0.03)


for index in range(len(targets)):
    threading.Thread(target=client, args=(index,), daemon=True).start()
for _ in sys.stdin:
    wanted = [count + 10 for count in finished]
    while any(count < goal for count, goal in zip(finished, wanted)):
        time.sleep(0.02)
    print(json.dumps([failures.pop(0) for _ in range(len(failures))]), flush=True)
