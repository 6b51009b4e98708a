"""Four kinds of dashboards, each as a server of its own and as an ASGI app."""

import pathlib
import sqlite3
import subprocess

import hostd

VERSION = "@VERSION@"
image = (
    hostd.Image.debian_slim()
    .uv_pip_install("streamlit", "gradio", "datasette", "fastapi", "uvicorn")
    .env(
        {
            "GRADIO_ANALYTICS_ENABLED": "False",
            "STREAMLIT_BROWSER_GATHER_USAGE_STATS": "false",
            # With this, Streamlit does not ask the internet for the machine's address.
            "STREAMLIT_LOGGER_HIDE_WELCOME_MESSAGE": "true",
        }
    )
)
app = hostd.App("boards", image=image)
small = app.function(cpu=0.1)

STREAMLIT = f"""
import streamlit as st

def home():
    if file := st.file_uploader("Notes"):
        notes = file.read().decode()
        st.text("{VERSION} got " + notes)
        st.download_button("Save " + notes, notes.upper(), "result.txt")

def details():
    st.text("the second page")

st.navigation([st.Page(home), st.Page(details, title="Details")]).run()
"""
FORM = """
<form action="/upload" method="post" enctype="multipart/form-data">
<input type="file" name="file"><button>Send</button></form>
<a href="/docs/">docs</a><output></output>
<script>
new WebSocket("/news").onmessage = (event) => { document.querySelector("output").value = event.data; };
</script>
"""


def streamlit_script():
    pathlib.Path("/tmp/board.py").write_text(STREAMLIT)
    return "/tmp/board.py"


@small
@hostd.web_server(8501, label="streamlit-server")
def streamlit_server():
    subprocess.Popen(["streamlit", "run", streamlit_script()])


@small
@hostd.asgi_app(label="streamlit-asgi")
def streamlit_asgi():
    import streamlit

    return streamlit.App(streamlit_script())


def gradio_interface():
    import gradio

    def answer(question, file):
        notes, result = pathlib.Path(file).read_text(), pathlib.Path(f"/tmp/{question}.txt")
        result.write_text(notes.upper())
        return f"{VERSION} {question} {notes}", str(result)

    outputs = [gradio.Textbox(label="answer"), gradio.File(elem_id="result")]
    return gradio.Interface(answer, ["text", "file"], outputs)


@small
@hostd.web_server(7860, label="gradio-server")
def gradio_server():
    gradio_interface().launch(prevent_thread_lock=True)


@small
@hostd.asgi_app(label="gradio-asgi")
def gradio_asgi():
    import fastapi
    import gradio

    return gradio.mount_gradio_app(fastapi.FastAPI(), gradio_interface(), path="/")


def database():
    connection = sqlite3.connect("/tmp/shop.db")
    connection.executescript(
        "create table orders (id integer primary key, fruit text);"
        "insert into orders values (1, 'apples'), (2, 'pears');"
    )
    connection.close()
    return "/tmp/shop.db"


@small
@hostd.web_server(8001, label="datasette-server")
def datasette_server():
    subprocess.Popen(["datasette", database()])


@small
@hostd.asgi_app(label="datasette-asgi")
def datasette_asgi():
    from datasette.app import Datasette

    return Datasette([database()]).app()


def fastapi_app():
    from fastapi import FastAPI, UploadFile, WebSocket
    from fastapi.responses import HTMLResponse, RedirectResponse, Response

    web, results = FastAPI(), []

    @web.get("/")
    def form():
        return HTMLResponse(FORM)

    @web.post("/upload")
    def upload(file: UploadFile):
        results.append(file.file.read().upper())
        return RedirectResponse(f"/results/{len(results) - 1}", 303)

    @web.get("/results/{number}")
    def result(number: int):
        return Response(results[number], headers={"Content-Disposition": "attachment"})

    @web.websocket("/news")
    async def news(socket: WebSocket):
        await socket.accept()
        await socket.send_text("over the WebSocket")
        await socket.receive()

    return web


@small
@hostd.web_server(8000, label="fastapi-server")
def fastapi_server():
    import threading

    import uvicorn

    threading.Thread(target=uvicorn.run, args=[fastapi_app()], daemon=True).start()


@small
@hostd.asgi_app(label="fastapi-asgi")
def fastapi_asgi():
    return fastapi_app()
