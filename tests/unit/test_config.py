"""Configuration: precedence, unknown keys, wrong values."""

from pathlib import Path

import pytest

from hostd.config import Config, known_keys, load
from hostd.errors import ConfigError


def test_without_anything_the_defaults_hold():
    assert load(environ={}) == Config()


def test_flag_beats_environment_beats_file(tmp_path):
    file = tmp_path / "hostd.toml"
    file.write_text(
        'log_level = "debug"\n[fs]\nmode = "fuse"\nfetch_timeout_s = 3\n[build]\nparallel = 1\n'
    )
    config = load(
        path=file,
        environ={"HOSTD_FS_MODE": "erofs", "HOSTD_BUILD_PARALLEL": "3", "PATH": "/bin"},
        flags={"build.parallel": 4, "data_dir": None},
    )
    assert (config.log_level, config.fs.mode, config.fs.fetch_timeout_s, config.build.parallel) == (
        "debug",
        "erofs",
        3.0,
        4,
    )


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[fs]\nmod = 'fuse'", "fs.mod is not a setting"),
        ("[fs]\ndirectories = '/a, b'", "has 'b', expected absolute paths"),
        ("[fs]\ndirectories = ['/a', '/a/']", "has /a twice"),
        ("[fs]\ndirectories = '/var/lib/hostd/more'", "part of hostd's own"),
        ("[peer]\nbucket = 'nas/hostd'", "or the absolute path of a directory"),
        ("[peer]\nbucket_owns = true", "names no bucket or directory"),
        ("[peer]\nbucket = '/nas'\nbucket_endpoint = 'http://s3'", "is a directory"),
        ("[peer]\nbucket = 's3://lab'\nbucket_endpoint = 's3:9000'", "expected http://"),
        ("speed = 1", "speed is not a setting"),
        ("[fs]\nmode = 'nfs'", "expected erofs, tmpfs, fuse or auto"),
        ("[fs]\nmode = 3", "fs.mode is 3"),
        ("[build]\nparallel = 0", "expected 1 to 64"),
        ("[build]\nparallel = 'many'", "build.parallel is 'many'"),
        ("[build]\nenv = 3", "build.env is 3"),
        ("data_dir = 'here'", "expected an absolute path"),
        ("[api]\nlisten = '7900'", "expected host:port"),
        ("= 1", "is not TOML"),
        ("[store]\nengine = 'consul'", "expected embedded or etcd"),
        ("[store]\nengine = 'etcd'", "set together"),
        ("[store]\nendpoints = 'https://a:2379'", "set together"),
        ("[store]\nengine = 'etcd'\nendpoints = 'a:2379'", "expected https://host:port"),
        ("[store]\nengine = 'etcd'\nendpoints = 'http://a:2379'", "https:// beyond the loopback"),
        ("[store]\nkey = '/k.pem'", "needs store.certificate"),
        ("[store]\nuser = 'lab'", "set together"),
        ("[store]\nprefix = ''", "expected a path"),
    ],
)
def test_a_wrong_file_is_refused_with_its_place(tmp_path, text, said):
    file = tmp_path / "hostd.toml"
    file.write_text(text)
    with pytest.raises(ConfigError) as caught:
        load(path=file, environ={})
    assert said in str(caught.value)


def test_an_unknown_variable_names_the_nearest_one():
    with pytest.raises(ConfigError) as caught:
        load(environ={"HOSTD_FS_MOD": "fuse"})
    assert caught.value.hint == "did you mean HOSTD_FS_MODE?"


def test_variables_of_the_client_are_not_settings():
    assert (
        load(environ={"HOSTD_URL": "http://h:1", "HOSTD_SOCKET": "/s", "HOSTD_TOKEN": "t"})
        == Config()
    )


def test_a_missing_file_that_was_named_is_an_error():
    with pytest.raises(ConfigError, match="cannot be read"):
        load(path=Path("/nonexistent/hostd.toml"), environ={})


def test_build_env_may_come_as_toml():
    config = load(environ={"HOSTD_BUILD_ENV": '{ A = "1" }'})
    assert config.build.env == {"A": "1"}


def test_every_key_is_known_once():
    assert len(set(known_keys())) == len(known_keys())
