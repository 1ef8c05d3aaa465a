"""Workers, actors and clients for Pando. The manual explains them in docs/actors.md.

    async def account(message):
        message.state["balance"] = message.state.get("balance", 0) + message.json["amount"]
        return message.state["balance"]

    pando.serve(account, concurrency=16)
"""

from ._client import Client
from ._content import NewMessage, Reply
from ._errors import Error, Forbidden, MailboxFull, NoReply, Refused, Reject, Retry, Timeout, Unavailable
from ._message import Message
from ._testing import FollowUp, Outcome, test, test_blocking
from ._worker import serve, serve_async

_client = Client()
send = _client.send
send_blocking = _client.send_blocking
send_many = _client.send_many
send_many_blocking = _client.send_many_blocking
ask = _client.ask
ask_blocking = _client.ask_blocking

__all__ = [
    "Client",
    "Error",
    "FollowUp",
    "Forbidden",
    "MailboxFull",
    "Message",
    "NewMessage",
    "NoReply",
    "Outcome",
    "Refused",
    "Reject",
    "Reply",
    "Retry",
    "Timeout",
    "Unavailable",
    "ask",
    "ask_blocking",
    "send",
    "send_blocking",
    "send_many",
    "send_many_blocking",
    "serve",
    "serve_async",
    "test",
    "test_blocking",
]
