import json
import os

try:
    from websockets.sync.client import connect  # pip install websockets
except ImportError:
    from plain_websocket import connect  # a small stand-in, next to this file

# Without max_queue=None, websockets stops reading at 16 waiting messages, misses its own pong and disconnects.
with connect(os.environ.get("FLOWBUS_URL", "ws://127.0.0.1:8081"), max_queue=None) as ws:

    def send(op, **fields):
        ws.send(json.dumps({"op": op, **fields}))

    send("hello", agentId="py-worker")
    send("subscribe", pattern="py.jobs.*", group="py-crew", prefetch=1)

    finished = None  # with a larger prefetch, remember that many jobs
    for text in ws:
        event = json.loads(text)
        if event["op"] == "consuming":  # the group's mailbox exists now
            send("publish", topic="py.jobs.ocr", data={"page": 7}, assured=True)
        elif event["op"] == "message":
            job = event["mailbox"], event["offset"]
            if job != finished:  # a mailbox that restarts or moves delivers your job again
                print(event["topic"], event["data"], "attempt", event["attempt"])
                finished = job
            send("ack", mailbox=event["mailbox"], offset=event["offset"], ref=1)
        elif event["op"] == "ack":  # the answer to ref 1
            break
        elif event["op"] in ("error", "goaway"):
            raise SystemExit(f"{event['code']}: {event['message']}")
