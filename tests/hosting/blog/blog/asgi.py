"""Django serves the pages. It has no WebSockets, so this module answers those itself."""

import os
from collections.abc import Awaitable, Callable
from typing import Any

from django.core.asgi import get_asgi_application

Event = dict[str, Any]

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "blog.settings")
pages = get_asgi_application()


async def application(scope: Event, receive: Callable[[], Awaitable[Event]], send: Callable[[Event], Awaitable[None]]) -> None:
    if scope["type"] != "websocket":
        await pages(scope, receive, send)
        return
    await receive()
    await send({"type": "websocket.accept"})
    while (event := await receive())["type"] == "websocket.receive":
        await send({"type": "websocket.send", "text": event["text"]})
