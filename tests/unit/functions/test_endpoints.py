"""Labels of web endpoints, and who has one."""

from hostd.functions.endpoints import label_of
from hostd.model import WebSpec
from tests.fakes.cluster_of_one import ClusterOfOne


def test_labels_are_parts_of_host_names():
    assert label_of("My_App", "predict.v2", "") == "my-app-predict-v2"
    assert label_of("a" * 60, "b" * 60) != label_of("a" * 60, "c" * 60)
    assert len(label_of("a" * 60, "b" * 60)) <= 63


def test_the_newest_app_has_a_label_until_it_stops():
    cluster = ClusterOfOne()
    web = WebSpec(kind="asgi", label="site")
    old = cluster.function("old", web=web)
    assert cluster.scheduler.endpoints.find("site").reference == old
    first = cluster.app_id
    new = cluster.function("new", web=web)
    assert cluster.scheduler.endpoints.find("site").reference == new
    cluster.scheduler.stop_app(cluster.app_id, "test")
    assert cluster.scheduler.endpoints.find("site").reference == old
    cluster.scheduler.stop_app(first, "test")
    assert cluster.scheduler.endpoints.find("site") is None
    assert cluster.scheduler.endpoints.all() == []
