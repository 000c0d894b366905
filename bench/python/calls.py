"""Python's side of `buses/interfaces.ts`. It reads one call a line as JSON, and prints each answer."""

import json
import sys

import flowbus
import flowbus.sync

url, name = sys.argv[1:]
to = flowbus.capability(name)

with flowbus.sync.connect(url, reconnect=False) as bus:
    state = bus.state(to, name)

    def set_and_get(key, value):
        state.set(key, value)
        return state.get(key)

    calls = {
        "turn": lambda conversation: bus.task(to, "", conversation=conversation).result().data,
        "set_and_get": set_and_get,
        "entries": lambda: len(state.entries()),
        "fork": lambda task, before: bus.find_task(to, task).fork(before=before).result().data,
        "usage": lambda tenant: len(bus.usage(tenant=tenant, all=True)),
    }
    print(0, flush=True)
    for line in sys.stdin:
        call, *args = json.loads(line)
        print(calls[call](*args), flush=True)
