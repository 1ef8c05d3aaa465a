"""Each account is a key, and its balance is the state of that key."""

import pando


async def account(message: pando.Message) -> dict:
    order = message.json or {}
    amount = order.get("amount", 0)
    if type(amount) is not int or amount < 0:
        raise pando.Reject("the amount must be a whole number, and not negative")
    balance = message.state.get("balance", 0)
    if "to" not in order:
        balance += amount
    elif amount <= balance:
        balance -= amount
        message.send("/bank/accounts", {"amount": amount}, key=order["to"])
    else:
        return {"balance": balance, "error": "not enough money"}
    message.state["balance"] = balance
    return {"balance": balance}


if __name__ == "__main__":
    pando.serve(account, concurrency=16)
