"""An open dashboard: a process that receives the Overview's updates, and exits if they stop.

It takes the web server's origin and a session key from VIEWER_ORIGIN and VIEWER_SESSION.
"""

import json
import os
import sys

from websockets.exceptions import WebSocketException
from websockets.sync.client import connect
from websockets.typing import Origin

from bench.dashboard.viewer_cost import TOPICS

SILENCE_MAX_S = 30


def watch(origin: str, session: str) -> None:
    """Subscribe as the Overview does, and read until the socket fails."""
    with connect(
        f"{origin.replace('http', 'ws', 1)}/ws/feed?language=en",
        origin=Origin(origin),
        additional_headers={"Cookie": f"sessionid={session}"},
        proxy=None,
    ) as socket:
        socket.recv(SILENCE_MAX_S)
        for topic in TOPICS:
            socket.send(json.dumps({"t": "sub", "topic": topic}))
        while (frame := json.loads(socket.recv(SILENCE_MAX_S)))["t"] != "err":
            pass
        raise WebSocketException(frame["message"])


if __name__ == "__main__":
    try:
        watch(os.environ["VIEWER_ORIGIN"], os.environ["VIEWER_SESSION"])
    except (WebSocketException, OSError) as error:
        sys.exit(f"the dashboard's updates stopped: {error!r}")
