"""The lab's address for models works on a host that does not lead, also when the leader dies."""

import json

import openai
import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.fakes import model_engine
from tests.model_lab import chat, client_of, serve
from tests.unix_accounts import person

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

MODEL = "lab/stand-in"


def word_of(client):
    return json.loads(chat(client, MODEL).choices[0].message.content)["word"]


def test_a_follower_passes_streams_on_and_they_outlast_the_leader():
    with lab_with_guests("real", members=3, with_api=True) as lab:
        lab.wait_for_voters()
        asked = lab.members[0]
        leader = lab.leader_but(asked)
        for host_id in (*map(host_id_of, lab.members[1:]), lab.guests["real"].id):
            lab.hostctl("host", "cordon", host_id)
        with person(asked, "ada") as ada, client_of(ada) as client:
            ada.run("volume", "create", "engines").check_returncode()
            ada.run("volume", "put", "engines", model_engine.__file__, "e.py").check_returncode()
            command = "--engine", "command", "--", 'exec python "$MODEL_PATH" hello'
            serve(ada, "volume:engines/e.py", "--name", MODEL, *command)
            assert [each.id for each in client.models.list()] == [MODEL]

            with chat(client, MODEL, "hold", stream=True) as stream:
                assert next(stream).choices[0].delta.content == "hello"
                chat(client, MODEL, "release")
                assert [chunk.choices[0].delta.content for chunk in stream] == ["!"]

            def usage():
                return ada.run("usage", "--models", "--csv").stdout.splitlines()[1:]

            wait_for("the counts", lambda: usage() == [f'"ada","{MODEL}",2,10,4'])

            with chat(client, MODEL, "hold", stream=True) as stream:
                next(stream)
            wait_for("the end", lambda: "client has left" in ada.run("model", "logs", MODEL).stdout)

            with chat(client, MODEL, "hold", stream=True) as stream:
                next(stream)
                leader.kill9()
                chat(client, MODEL, "release")
                assert [chunk.choices[0].delta.content for chunk in stream] == ["!"]
            wait_for("the counts", lambda: usage()[0].startswith(f'"ada","{MODEL}",5,'))
            assert word_of(client) == "hello"
            with pytest.raises(openai.AuthenticationError):
                word_of(client.with_options(api_key="wk-wrong.ws-wrong"))
            leader.start()
