"""Prints labels. Run it as: python3 worker.py http://localhost:7412"""

import http.client, json, sys, time, urllib.error, urllib.request, uuid


def call(method, body):
    """Repeats a call, under one idempotency key, until its outcome is known."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": f"{time.time_ns()}-{uuid.uuid4()}"}
    request = urllib.request.Request(f"{sys.argv[1]}/Labels/{method}?key=main", json.dumps(body).encode(), headers)
    if len(request.data) > 1_000_000:  # the node might close the connection before it answers
        raise ValueError("the result is too large")
    while True:
        try:
            with urllib.request.urlopen(request, timeout=40) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.headers["Quern-Code"] == "LEASE_LOST":
                return None  # the job has gone to another attempt
            if error.code < 500 and error.code != 429:
                raise ValueError(error.read().decode())
        except (OSError, http.client.HTTPException) as error:
            print(error, file=sys.stderr)
        time.sleep(1)


def render(address, idempotency_key):
    if not address:
        raise ValueError("the address is empty")
    return address.upper()


while True:
    for job in call("Take", {"Max": 1, "Wait": "30s"}):
        try:
            label = render(job["Request"], idempotency_key=job["ID"])
            call("Finish", {"Token": job["Token"], "Reply": label})
        except Exception as error:  # also if the node has rejected the result
            call("Finish", {"Token": job["Token"], "Fault": {"Message": ascii(error)[:1000]}})
