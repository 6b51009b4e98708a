"""Web functions without any framework in the image."""

import asyncio
import socket
import subprocess
import time

import hostd

app = hostd.App("sites")


async def site(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        scope["state"]["started"] = True
        await send({"type": "lifespan.startup.complete"})
        await receive()
        print("shut down")
        await send({"type": "lifespan.shutdown.complete"})
        return
    if scope["type"] == "websocket":
        await converse(scope, receive, send)
        return
    path = scope["path"][len(scope["root_path"]) :]
    if path == "/echo":
        await send(
            {
                "type": "http.response.start",
                "status": 201,
                "headers": [(b"x-a", b"1"), (b"x-a", b"2")],
            }
        )
        more = True
        while more:
            message = await receive()
            more = message["more_body"]
            await send({"type": "http.response.body", "body": message["body"], "more_body": True})
        await send({"type": "http.response.body", "body": b""})
    elif path == "/headers":
        await answer(send, b"\n".join(b": ".join(each) for each in scope["headers"]))
    elif path == "/slow":
        await asyncio.sleep(float(scope["query_string"] or b"1"))
        await answer(send, b"at last")
    elif path == "/wait":
        print("waits")
        try:
            while (await receive())["type"] != "http.disconnect":
                pass
            print("client left")
        except asyncio.CancelledError:
            print("client left")
            raise
    elif path == "/fails":
        raise ValueError("a bug of the site")
    elif path == "/dies":
        import os

        os._exit(3)
    else:
        text = f"{scope['method']} {path}?{scope['query_string'].decode()} {scope['state'].get('started')}"
        await answer(send, text.encode())


async def answer(send, body):
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})


async def converse(scope, receive, send):
    assert (await receive())["type"] == "websocket.connect"
    if scope["path"].endswith("/closed"):
        await send({"type": "websocket.close"})
        return
    chosen = scope["subprotocols"][0] if scope["subprotocols"] else None
    await send({"type": "websocket.accept", "subprotocol": chosen})
    while (message := await receive())["type"] == "websocket.receive":
        if message.get("text") == "bye":
            await send({"type": "websocket.close", "code": 4000, "reason": "bye"})
        elif message.get("text") is not None:
            await send({"type": "websocket.send", "text": message["text"].upper()})
        else:
            await send({"type": "websocket.send", "bytes": message["bytes"][::-1]})


@app.function()
@hostd.asgi_app(requires_proxy_auth=False)
def asgi():
    return site


@app.function()
@hostd.wsgi_app(label="old-school", requires_proxy_auth=False)
def wsgi():
    def page(environ, start_response):
        if environ["PATH_INFO"] == "/fails":
            raise ValueError("a bug of the page")
        body = environ["wsgi.input"].read()
        start_response("200 OK", [("Content-Type", "text/plain")])
        yield f"{environ['REQUEST_METHOD']} {environ['PATH_INFO']} ".encode()
        yield str(len(body)).encode()

    return page


@app.function(block_network=True)
@hostd.web_server(8000, startup_timeout=20, requires_proxy_auth=False)
def own():
    subprocess.Popen(
        ["python3", "-m", "http.server", "8000", "--bind", "127.0.0.1", "--directory", "/etc"]
    )


@app.function()
@hostd.web_server(9000, startup_timeout=0.5, requires_proxy_auth=False)
def silent():
    time.sleep(0)


@app.function()
@hostd.asgi_app()
def guarded():
    return site


@app.function()
@hostd.asgi_app(rate_limit=0.001, requires_proxy_auth=False)
def rare():
    return site


@app.function()
def tunnelled(text: str):
    with socket.create_server(("0.0.0.0", 7777)) as server, hostd.forward(7777) as tunnel:
        yield tunnel
        connection, _ = server.accept()
        connection.recv(65_536)
        connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + text.encode())
        connection.close()


@app.function(timeout=1)
@hostd.asgi_app(requires_proxy_auth=False)
def never():
    return site


@app.cls()
class Model:
    @hostd.enter()
    def load(self):
        self.word = "loaded"

    @hostd.wsgi_app(requires_proxy_auth=False)
    def web(self):
        def page(environ, start_response):
            start_response("200 OK", [])
            return [self.word.encode()]

        return page

    @hostd.method()
    def say(self) -> str:
        return self.word


@app.function()
def plain(n: int) -> int:
    return n + 1
