"""The worker. The messages of each key have the numbers 1, 2, 3 and so on, and the state of the key records the first break."""

import os

import pando


async def count(message: pando.Message) -> None:
    if message.text == "crash":
        os._exit(1)
    if message.text == "reject":
        raise pando.Reject("this message is poison")
    number, last = int(message.text), message.state.get("last", 0)
    if number % 10 == 0 and message.key == "key-1" and message.attempt == 1:
        raise RuntimeError("this message needs a second attempt")
    if number != last + 1:
        message.state.setdefault("break", f"message {number} came after message {last}")
    message.state["last"] = number
    print(message.id, flush=True)


if __name__ == "__main__":
    pando.serve(count)
