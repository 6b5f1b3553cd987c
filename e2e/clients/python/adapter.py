"""Calls the official Python library for the harness. ../README.md describes requests and responses."""

import itertools
import json
import logging
import os
import sys
import threading
import traceback
from concurrent.futures import Future, ThreadPoolExecutor

import grpc
import rocketmq
from observing import Producer, PushConsumer, SimpleConsumer, route_queries, sending
from rocketmq import ConsumeResult, TransactionResolution
from rocketmq.grpc_protocol import FilterType

# Clients, transactions and deliveries, by the names that the harness knows.
objects = {}
callbacks = {}
numbers = itertools.count(1)
output = threading.Lock()


def write(**line):
    with output:
        sys.stdout.write(json.dumps(line) + "\n")
        sys.stdout.flush()


class Callbacks(rocketmq.MessageListener, rocketmq.TransactionChecker):
    def __init__(self, client):
        self._client = client

    def _ask(self, message):
        number = next(numbers)
        verdict = callbacks[number] = Future()
        write(callback=number, client=self._client, message=message)
        return verdict.result()

    def consume(self, message):
        return ConsumeResult.SUCCESS if self._ask(describe(message)) else ConsumeResult.FAILURE

    def check(self, message):
        verdict = self._ask({"body": message.body.decode(errors="replace")})
        if verdict is None:
            return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED
        return TransactionResolution.COMMIT if verdict else TransactionResolution.ROLLBACK


def describe(message):
    return {
        "body": message.body.decode(errors="replace"),
        "message_id": message.message_id,
        "queue": message.queue,
        "offset": message.queue_offset,
        "attempt": message.delivery_attempt or 0,
        "tag": message.tag,
        "keys": list(message.keys),
        "properties": dict(message.properties),
        "corrupted": message.corrupted,
        "message_group": message.message_group,
        # Zero means that there is no delivery time.
        "deliver_at": message.delivery_timestamp or None,
    }


def create(request):
    keys = [request["access_key"], request["secret_key"]] if "access_key" in request else []
    timeout = {"request_timeout": request["request_timeout"]} if "request_timeout" in request else {}
    configuration = rocketmq.ClientConfiguration(request["endpoints"], rocketmq.Credentials(*keys), **timeout)
    listener = Callbacks(request["id"]) if request["callbacks"] else None
    if "group" not in request:
        return Producer(configuration, [request["topic"]], listener)
    kind = FilterType.SQL if request["sql"] else FilterType.TAG
    subscription = {request["topic"]: rocketmq.FilterExpression(request["filter"], kind)}
    if listener:
        return PushConsumer(configuration, request["group"], listener, subscription)
    return SimpleConsumer(configuration, request["group"], subscription, await_duration=request["wait"])


def start(request):
    client = objects[request["id"]] = create(request)
    queries = route_queries(client)
    try:
        client.startup()
        # The library also starts without a route, but then every call fails.
        client._retrieve_topic_route_data(request["topic"])
    except Exception as error:
        if client.is_running:
            client.shutdown()
        codes = {query.result().status.code for query in queries if query.done() and not query.exception()}
        return {"code": codes.pop() if len(codes) == 1 else None, **explain(error)}


def send(producer, request):
    message = rocketmq.Message()
    message.topic = request["topic"]
    message.body = request["body"].encode()
    for name, field in {"tag": "tag", "key": "keys", "message_group": "message_group", "priority": "priority"}.items():
        if name in request:
            setattr(message, field, request[name])
    for name, value in request["properties"].items():
        message.add_property(name, value)
    if "deliver_at" in request:
        message.delivery_timestamp = request["deliver_at"] // 1000
    sending.tries = 0
    try:
        if request["transaction"]:
            transaction = objects[request["id"]] = producer.begin_transaction()
            receipt = producer.send(message, transaction)
        else:
            receipt = producer.send_async(message).result() if request["asynchronous"] else producer.send(message)
    except Exception as error:
        return {**explain(error), "tries": sending.tries}
    return {
        "message_id": receipt.message_id,
        "sent_id": message.message_id,
        "offset": receipt.offset,
        "recall_handle": receipt.recall_handle,
        "tries": sending.tries,
    }


def keep(message):
    name = f"d{next(numbers)}"
    objects[name] = message
    return {"name": name, **describe(message)}


def execute(request):
    op, client = request["op"], objects.get(request.get("client"))
    if op == "start":
        return start(request)
    if op == "send":
        return send(client, request)
    if op == "recall":
        return {"message_id": client.recall_message(request["topic"], request["recall_handle"])}
    if op == "receive":
        return {"messages": [keep(message) for message in client.receive(request["batch"], request["invisible"])]}
    if op == "ack":
        client.ack(objects[request["delivery"]])
        del objects[request["delivery"]]
    elif op == "change":
        client.change_invisible_duration(objects[request["delivery"]], request["invisible"])
    elif op == "close":
        client.shutdown()
    else:
        transaction = objects.pop(request["send"])
        {"commit": transaction.commit, "rollback": transaction.rollback}[op]()


def explain(error):
    code = getattr(error, "code", None)
    text = f"{code().name}: {error.details()}" if isinstance(error, grpc.RpcError) and callable(code) else error
    return {"error": f"{type(error).__name__}: {text}", **({"code": code} if isinstance(code, int) and code else {})}


def respond(request):
    try:
        write(id=request["id"], **(execute(request) or {}))
    except Exception as error:
        write(id=request["id"], **explain(error))


def main():
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    threads = ThreadPoolExecutor(max_workers=1000)
    for request in map(json.loads, sys.stdin):
        if request["op"] == "hello":
            write(id=request["id"])
        elif request["op"] == "answer":
            callbacks.pop(request["callback"]).set_result(request.get("verdict"))
        else:
            threads.submit(respond, request)


try:
    main()
except BaseException:
    traceback.print_exc()
finally:
    # A normal exit would wait for the library's threads.
    os._exit(0)
