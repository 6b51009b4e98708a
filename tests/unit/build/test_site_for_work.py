"""What work other than builds gets of a host's settings for installers."""

import pytest

from hostd.build.debian.base_apt import EMPTY_SOURCES
from hostd.build.site import gather
from hostd.build.site_for_work import for_work, without_credentials
from hostd.config import BuildConfig, RuntimeConfig
from hostd.runtime import BindMount, ContainerSpec
from hostd.runtime.network.site_network import SiteNetwork

CERTIFICATE = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"


def settings(root, files=None, env=None, *, has_own_ca=True):
    for name, text in (files or {}).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    dump = 'Acquire::http::Proxy "http://u:SECRET@proxy.lab";'
    config = BuildConfig(env=env or {})
    site = gather(config, suite="bookworm", environ={}, home=root, root=root, apt_dump=dump)
    return for_work(site, has_own_ca=has_own_ca, has_proxy=True)


def equipped(found, root, **fields):
    root.mkdir(exist_ok=True)
    spec = ContainerSpec(id="c", rootfs=root, args=["true"], **fields)
    return found.equip(spec, has_indexes=True, may_mount=True)


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ("https://u:p@a.lab/simple", "https://a.lab/simple"),
        ("https://me@lab:p/w,@a.lab:8/x", "https://a.lab:8/x"),
        ("lab=https://token@a.lab https://b.lab/?key=1", "lab=https://a.lab https://b.lab/"),
        ("https://a.lab,https://u:p@b.lab", "https://a.lab,https://b.lab"),
        ("https://a.lab/t/token/conda", "https://a.lab/conda"),
        ("/srv/t/wheels", "/srv/t/wheels"),
    ],
)
def test_an_address_loses_only_its_credentials(given, shown):
    assert without_credentials(given) == shown


def test_no_password_or_key_of_the_host_is_passed_on(tmp_path):
    files = {
        "etc/pip.conf": "[global]\nindex-url = https://u:SECRET@a.lab/simple\nproxy = u:SECRET@p:1",
        "etc/apt/sources.list": "deb https://apt.lab/debian bookworm main",
        "etc/apt/auth.conf": "machine apt.lab login u password SECRET",
        "etc/ssl/certs/ca-certificates.crt": CERTIFICATE + "-----BEGIN KEY-----\nSECRET",
    }
    found = settings(tmp_path, files, {"UV_INDEX_LAB_PASSWORD": "SECRET", "NPM_TOKEN": "SECRET"})
    assert "SECRET" not in repr(found)
    assert found.urls == ["https://a.lab/simple"]
    assert found.files["ca.crt"] == CERTIFICATE.encode()


def test_images_keep_their_certificates_on_a_host_without_a_ca_of_its_own(tmp_path):
    files = {"etc/ssl/certs/ca-certificates.crt": CERTIFICATE}
    assert settings(tmp_path, files, has_own_ca=False).ca_env == {}


def test_only_the_default_sources_are_replaced_by_the_mirror(tmp_path):
    found = settings(tmp_path, {"etc/apt/sources.list": "deb http://apt.lab/debian bookworm main"})
    assert found.apt_env(EMPTY_SOURCES)["APT_CONFIG"].endswith("/apt.conf")
    assert found.apt_env(b"deb http://x noble main")["APT_CONFIG"].endswith("/apt-options.conf")


def test_the_works_own_index_wins(tmp_path):
    found = settings(tmp_path, env={"PIP_INDEX_URL": "https://a.lab"})
    assert equipped(found, tmp_path, env={"PIP_INDEX_URL": "own"}).env["PIP_INDEX_URL"] == "own"


def test_a_directory_of_wheels_hides_nothing_and_may_vanish(tmp_path):
    wheels = tmp_path / "wheels"
    wheels.mkdir()
    found = settings(tmp_path, env={"PIP_FIND_LINKS": str(wheels)})
    assert [each.source for each in equipped(found, tmp_path / "a").mounts] == [wheels]
    volume = [BindMount(source=tmp_path, target=str(tmp_path))]
    assert equipped(found, tmp_path / "a", mounts=volume).mounts == volume
    (tmp_path / f"b{wheels}/own").mkdir(parents=True)
    assert equipped(found, tmp_path / "b").mounts == []
    wheels.rmdir()
    assert equipped(found, tmp_path / "a").mounts == []


async def test_only_the_port_of_a_private_mirror_is_opened(tmp_path):
    site = SiteNetwork(RuntimeConfig(), {})
    site.packages = settings(tmp_path, env={"PIP_INDEX_URL": "http://10.1.2.3:3141/simple"})
    opened = [(str(each.network), each.ports) for each in await site.index_openings()]
    assert opened == [("10.1.2.3/32", range(3141, 3142))]
