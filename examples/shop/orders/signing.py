"""Signs the shop's calls, as the warehouse's Concord requires of every other service."""

import hashlib
import hmac
import json
import os
import socket
import time
import uuid
from typing import Any

CALLER, KEY_ID, NODE = "shop", "1", "warehouse"


def sign(task: str, arguments: dict[str, Any], *, ttl: float) -> dict[str, Any]:
    """Return the options of `send_task()` for a call that is valid for `ttl` seconds."""
    task_id, now = str(uuid.uuid4()), int(time.time() * 1000)
    request = {"id": task_id, "origin": socket.gethostname()}
    text = json.dumps(
        {
            "version": 1,
            "task": task,
            "to": NODE,
            "nonce": task_id,
            "issued": now,
            "expires": now + int(ttl * 1000),
            "arguments": {"args": [], "kwargs": arguments, "request": request},
        }
    )
    secret = os.environ["SHOP_SIGNING_KEY"].encode()
    mac = hmac.new(secret, f"{CALLER}\n{KEY_ID}\n{text}".encode(), hashlib.sha256)
    signed = {"from": CALLER, "key": KEY_ID, "text": text, "mac": mac.hexdigest()}
    # With `expires`, the worker drops a late message, instead of reporting a rejected call.
    return {"name": task, "kwargs": {"signed": signed}, "task_id": task_id, "expires": ttl}
