"""The site's settings: what is taken from the host, and in what form a step gets it."""

import stat
from concurrent.futures import ThreadPoolExecutor

import pytest

from hostd.build import reach
from hostd.build.aptsources import DEBIAN_KEYRING, parse_lines
from hostd.build.site import SITE_DIR, Site, gather, mounts, stage
from hostd.config import BuildConfig


@pytest.fixture
def host(tmp_path):
    """A host whose files are made by the test."""

    class Host:
        root = tmp_path / "root"
        home = tmp_path / "home"

        def write(self, path, text):
            file = self.root / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            return file

        def site(self, config=None, environ=None, dump=""):
            return gather(
                config or BuildConfig(),
                suite="bookworm",
                environ=environ or {},
                home=self.home,
                root=self.root,
                apt_dump=dump,
            )

    return Host()


def test_bare_host_has_no_settings(host):
    assert host.site() == Site()


def test_hosts_of_proxies_and_mirrors_are_named_once(host):
    host.write("etc/apt/sources.list", "deb http://mirror.lab/debian bookworm main\n")
    host.write(
        "etc/pip.conf",
        "[global]\nindex-url = https://u:p@pip.lab:8443/simple\nproxy = plain.lab:3128\n",
    )
    environ = {
        "https_proxy": "http://proxy.lab:3128",
        "HTTP_PROXY": "bare.lab:3128",
        "no_proxy": "http://not.lab",
        "UV_INDEX": "lab=http://[fd00::1]/simple file:///srv/index http://mirror.lab/x",
    }
    site = host.site(environ=environ, dump='Acquire::http::Proxy "http://10.1.2.3:3142";\n')
    assert set(reach.hosts(site)) == {
        *("proxy.lab", "bare.lab", "fd00::1", "mirror.lab", "10.1.2.3", "pip.lab", "plain.lab")
    }


@pytest.mark.anyio
async def test_only_addresses_that_may_be_opened_are_given():
    names = ["10.1.2.3", "127.0.0.1", "169.254.169.254", "fd00::1", "", "a..b", "10.1.2.3"]
    assert await reach.addresses(names) == ("10.1.2.3",)


def test_only_variables_about_packages_and_the_network_are_taken(host):
    environ = {
        "PIP_INDEX_URL": "i",
        "PIP_TARGET": "t",
        "PIP_USER": "1",
        "UV_INDEX_LAB_PASSWORD": "p",
        "UV_SYSTEM_CERTS": "1",
        "UV_CACHE_DIR": "c",
        "HTTPS_PROXY": "x",
        "no_proxy": "y",
        "HOME": "/root",
        "LD_PRELOAD": "evil",
    }
    assert set(host.site(environ=environ).env) == {
        "PIP_INDEX_URL",
        "UV_INDEX_URL",
        "UV_INDEX_LAB_PASSWORD",
        "UV_SYSTEM_CERTS",
        "HTTPS_PROXY",
        "no_proxy",
    }


def test_configuration_adds_and_wins(host):
    config = BuildConfig(env={"PIP_INDEX_URL": "mine", "OTHER": "x"})
    site = host.site(config, environ={"PIP_INDEX_URL": "host"})
    assert site.env == {"PIP_INDEX_URL": "mine", "UV_INDEX_URL": "mine", "OTHER": "x"}


def test_nothing_of_the_host_without_inherit_site(host):
    host.write("etc/pip.conf", "[global]\nindex-url = x\n")
    config = BuildConfig(inherit_site=False, env={"A": "b"})
    site = host.site(config, environ={"PIP_INDEX_URL": "i"}, dump='Acquire::Retries "3";\n')
    assert (site.env, site.files) == ({"A": "b"}, {})


def test_certificates_become_one_bundle(host, tmp_path):
    host.write("etc/ssl/certs/ca-certificates.crt", "SYSTEM")
    own = tmp_path / "own.pem"
    own.write_text("OWN")
    site = host.site(environ={"REQUESTS_CA_BUNDLE": str(own), "GIT_SSL_CAINFO": str(own)})
    assert site.files["ca.crt"] == b"OWN\nSYSTEM"
    for name in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "PIP_CERT", "GIT_SSL_CAINFO"):
        assert site.env[name] == f"{SITE_DIR}/ca.crt"
    assert "AWS_CA_BUNDLE" not in site.env


def test_configured_bundle_stands_alone(host, tmp_path):
    host.write("etc/ssl/certs/ca-certificates.crt", "SYSTEM")
    own = tmp_path / "own.pem"
    own.write_text("OWN")
    assert host.site(BuildConfig(ca_bundle=str(own))).files["ca.crt"] == b"OWN"


def test_pip_files_are_merged_as_pip_does(host):
    host.write("etc/ssl/certs/ca-certificates.crt", "SYSTEM")
    host.write("etc/pip.conf", "[global]\nindex-url = a\ncert = /x.pem\n[install]\nuser = yes\n")
    user = host.home / ".config/pip/pip.conf"
    user.parent.mkdir(parents=True)
    user.write_text("[global]\nindex_url = ignored\nindex-url = b\nextra-index-url =\n  c\n  d\n")
    text = host.site().files["pip.conf"].decode()
    assert "index-url = b" in text
    assert f"cert = {SITE_DIR}/ca.crt" in text
    assert "extra-index-url = \n\tc\n\td" in text
    assert "user = yes" not in text
    assert host.site().env["PIP_CONFIG_FILE"] == f"{SITE_DIR}/pip.conf"


def test_broken_pip_file_is_left_out(host):
    host.write("etc/pip.conf", "no section\n")
    assert "pip.conf" not in host.site().files


def test_local_indexes_are_bound_with_what_they_link_to(host, tmp_path):
    simple = tmp_path / "index/simple"
    wheels = tmp_path / "my wheels"
    for path in (simple, simple.parent / "files", wheels, tmp_path / "index/other"):
        path.mkdir(parents=True)
    quoted = str(wheels).replace(" ", "%20")
    environ = {
        "PIP_EXTRA_INDEX_URL": f"https://x/simple file://{simple}",
        "UV_FIND_LINKS": f"file://{quoted},/absent/dir",
        "PIP_FIND_LINKS": "/ /etc",
    }
    site = host.site(environ=environ)
    assert set(site.directories) == {simple, simple.parent / "files", wheels}
    targets = {mount.target for mount in mounts(site, tmp_path)}
    assert targets == {str(path) for path in site.directories}
    assert all(mount.read_only for mount in mounts(site, tmp_path))


def test_own_mirror_stands_behind_apt_config(host):
    host.write("etc/apt/sources.list", "deb http://mirror.lab/debian bookworm main\n")
    host.write("etc/apt/trusted.gpg.d/lab.gpg", "RING")
    host.write("etc/apt/auth.conf.d/lab.conf", "machine mirror.lab password x")
    host.write("etc/ssl/certs/ca-certificates.crt", "SYSTEM")
    dump = (
        'Acquire::http::Proxy "http://p:3128";\nAcquire::https::mirror.lab::CaInfo "/ca.pem";\n'
        'Acquire::Check-Valid-Until "false";\nAPT::Install-Recommends "0";\n'
        'Acquire::http::Proxy-Auto-Detect "/usr/bin/script";\nAcquire "";\n'
    )
    site = host.site(dump=dump)
    options = site.files["apt-options.conf"].decode()
    assert options == (
        'Acquire::http::Proxy "http://p:3128";\n'
        f'Acquire::https::mirror.lab::CaInfo "{SITE_DIR}/ca.crt";\n'
        'Acquire::Check-Valid-Until "false";\n'
        f'Dir::Etc::netrc "{SITE_DIR}/auth.conf";\n'
    )
    whole = site.files["apt.conf"].decode()
    assert whole == options + f'Dir::Etc::sourcelist "{SITE_DIR}/sources.list";\n'
    (ring,) = [name for name in site.files if name.startswith("keyrings/")]
    assert site.files["sources.list"].decode() == (
        f"deb [signed-by={SITE_DIR}/{ring},{DEBIAN_KEYRING}] http://mirror.lab/debian bookworm main\n"
    )
    assert site.step_env(has_default_sources=True)["APT_CONFIG"] == f"{SITE_DIR}/apt.conf"
    assert site.step_env(has_default_sources=False)["APT_CONFIG"] == f"{SITE_DIR}/apt-options.conf"


def test_mirror_setting_wins(host):
    host.write("etc/apt/sources.list", "deb http://mirror.lab/debian bookworm main\n")
    site = host.site(BuildConfig(mirror="http://other.lab/debian"))
    assert [source.uri for source in site.sources] == ["http://other.lab/debian"]


def test_staged_files_are_named_by_content_and_passwords_are_closed(host, tmp_path):
    host.write("etc/apt/sources.list", "deb http://mirror.lab/debian bookworm main\n")
    host.write("etc/apt/auth.conf", "machine m password x")
    site = host.site()
    staged = stage(site, tmp_path / "staged")
    assert stage(site, tmp_path / "staged") == staged
    assert {str(p.relative_to(staged)) for p in staged.rglob("*") if p.is_file()} == set(site.files)
    assert stat.S_IMODE((staged / "auth.conf").stat().st_mode) == 0o600
    assert stat.S_IMODE((staged / "apt.conf").stat().st_mode) == 0o644
    assert mounts(site, staged)[0].target == SITE_DIR
    assert [path.name for path in (tmp_path / "staged").iterdir()] == [site.digest()]


def test_stages_that_begin_together_share_staged_files(host, tmp_path):
    host.write("etc/apt/sources.list", "deb http://mirror.lab/debian bookworm main\n")
    site = host.site()
    with ThreadPoolExecutor(4) as threads:
        for number in range(10):
            parent = tmp_path / str(number)
            assert len(set(threads.map(stage, [site] * 4, [parent] * 4))) == 1
            assert [path.name for path in parent.iterdir()] == [site.digest()]


@pytest.mark.parametrize("uri", ["mirror+file:/etc/apt/m.list", "mirror+file:///etc/apt/m.list"])
def test_file_of_mirrors_comes_along_and_its_mirrors_can_be_reached(host, tmp_path, uri):
    local = tmp_path / "archive"
    local.mkdir()
    mirrors = f"# nearest first\nhttp://a.lab/debian/\tpriority:1\nfile:{local}\nhttps://b.lab/x\n"
    host.write("etc/apt/m.list", mirrors)
    host.write(
        "etc/apt/sources.list.d/debian.sources",
        f"Types: deb\nURIs: {uri}\nSuites: bookworm\nComponents: main\n",
    )
    site = host.site()
    (source,) = parse_lines(site.files["sources.list"].decode())
    assert site.files[source.uri.removeprefix(f"mirror+file:{SITE_DIR}/")].decode() == mirrors
    assert reach.hosts(site) == ["a.lab", "b.lab"]
    assert site.directories == (local,)


def test_mirror_on_another_vendors_host_is_checked_with_the_images_keyring(host):
    host.write("etc/apt/trusted.gpg.d/ubuntu-keyring-2018-archive.gpg", "UBUNTU")
    site = host.site(BuildConfig(mirror="http://mirror.lab/debian"))
    (source,) = parse_lines(site.files["sources.list"].decode())
    assert DEBIAN_KEYRING in source.signed_by


def test_uv_gets_pips_places_unless_it_has_an_index_of_its_own(host, tmp_path):
    host.write(
        "etc/pip.conf",
        "[global]\nindex-url = http://old.lab/simple\ntrusted-host = pip.lab\n"
        f"find-links =\n  {tmp_path}\n  /absent\n  http://links.lab\n"
        "[install]\nextra_index_url = http://more.lab/simple\n",
    )
    env = host.site(environ={"PIP_INDEX_URL": "http://pip.lab/simple"}).env
    assert {name: value for name, value in env.items() if name.startswith("UV_")} == {
        "UV_INDEX_URL": "http://pip.lab/simple",
        "UV_EXTRA_INDEX_URL": "http://more.lab/simple",
        "UV_INDEX_STRATEGY": "unsafe-best-match",
        "UV_FIND_LINKS": f"{tmp_path},http://links.lab",
        "UV_INSECURE_HOST": "pip.lab",
    }
    own = host.site(BuildConfig(env={"UV_DEFAULT_INDEX": "http://uv.lab"})).env
    assert [name for name in own if name.startswith("UV_")] == ["UV_DEFAULT_INDEX"]
