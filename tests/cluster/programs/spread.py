"""User code for tests of several hosts."""

import time

import hostd

app = hostd.App("spread")
image = hostd.Image.debian_slim()


@app.function(image=image, cpu=1)
@hostd.asgi_app(label="where", requires_proxy_auth=False)
def where():
    async def answer(scope, receive, send):
        if scope["type"] == "http":
            await send({"type": "http.response.start", "status": 200, "headers": []})
            await send({"type": "http.response.body", "body": b"from a container"})
        elif scope["type"] == "websocket":
            await receive()
            await send({"type": "websocket.accept", "subprotocol": scope["subprotocols"][0]})
            await receive()
            await send({"type": "websocket.close", "code": 4001})

    return answer


@app.function(image=image, cpu=1, min_containers=5)
def square(value: int, seconds: float = 0.0) -> int:
    time.sleep(seconds)
    return value * value
